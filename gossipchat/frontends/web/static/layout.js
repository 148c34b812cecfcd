/**
 * Where everybody stands in the picture of the cluster. Pure.
 */

export const WIDTH = 350;
export const CENTRE = WIDTH / 2;

const FEW = 24;
/** Up to so many members all have their names, and dots of full size. */

/**
 * Places on a ring around *y*, or on as many as are needed, each filled evenly: first
 * smaller dots, then more rings inwards. Clockwise from the top.
 */
export function ring(count, y, radius) {
  const pitch = (dot) => dot * 2 + 3;
  let dot = count <= FEW ? 8 : 6.5;
  let radii = [radius];
  const room = () => radii.reduce((all, r) => all + (2 * Math.PI * r) / pitch(dot), 0);
  while (room() < count) {
    const inner = radii.at(-1) - pitch(dot) - 1;
    if (dot <= 4 && inner > radius * 0.45) radii.push(inner);
    else [dot, radii] = [dot * 0.95, [radius]];
  }
  const whole = radii.reduce((a, b) => a + b);
  const places = [];
  let sum = 0;
  for (const r of radii) {
    sum += r;
    const here = Math.round((count * sum) / whole) - places.length;
    for (let i = 0; i < here; i += 1) {
      const turn = (2 * Math.PI * i) / here - Math.PI / 2;
      const [cos, sin] = [Math.cos(turn), Math.sin(turn)];
      places.push({ x: CENTRE + r * cos, y: y + r * sin, cos, sin, dot });
    }
  }
  return places;
}

/**
 * This node on top of a ring, which is its first dot, the others by name, so that everyone
 * keeps a place; and whom it has lost below a torn line, in rings of their own.
 */
export function layout(cluster) {
  const isMe = ({ name }) => name === cluster.me;
  const { well, slow, ended } = cluster.by;
  const order = (a, b) => isMe(b) - isMe(a) || (a.name < b.name ? -1 : 1);
  const near = [...well, ...slow, ...ended].sort(order);
  const isNamed = cluster.members.size <= FEW;
  const radius = near.length < 5 ? 58 : isNamed ? 88 : 132;
  const middle = radius + 46;
  const dots = [];
  const tears = [];
  const stand = (members, places) =>
    members.forEach((member, i) => dots.push({ member, ...places[i] }));
  stand(near, ring(near.length, middle, radius));
  let height = middle + radius + (isNamed ? 35 : 20);
  for (const { time, members } of cluster.groups) {
    const { length } = members;
    tears.push({ y: height, time, length });
    if (length < 5) {
      const x = (i) => CENTRE + (i - (length - 1) / 2) * 80;
      const place = { y: height + 46, cos: 0, sin: 1, dot: 8, isApart: true };
      stand(
        members,
        members.map((_, i) => ({ x: x(i), ...place })),
      );
      height += 88;
    } else {
      const size = isNamed ? Math.min(88, Math.max(40, 6 * length)) : Math.min(110, 20 + 7 * Math.sqrt(length));
      const top = height + (isNamed ? 64 : 44);
      stand(members, ring(length, top + size, size));
      height = top + 2 * size + 33;
    }
  }
  return { dots, tears, height, middle, radius, isNamed };
}
