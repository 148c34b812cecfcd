/**
 * Pure functions that position members in the cluster diagram.
 */

export const WIDTH = 350;
export const CENTER = WIDTH / 2;

/** Up to this many members are drawn with labels and full-size dots. */
const MAX_LABELED = 24;

/**
 * Return `count` evenly spaced positions on a ring centered at height `y`, clockwise
 * from the top. If they do not fit, shrink the dots first and then add inner rings.
 */
export function ring(count, y, radius) {
  const pitch = (dot) => dot * 2 + 3;
  let dot = count <= MAX_LABELED ? 8 : 6.5;
  let radii = [radius];
  const capacity = () => radii.reduce((all, r) => all + (2 * Math.PI * r) / pitch(dot), 0);
  while (capacity() < count) {
    const inner = radii.at(-1) - pitch(dot) - 1;
    if (dot <= 4 && inner > radius * 0.45) radii.push(inner);
    else [dot, radii] = [dot * 0.95, [radius]];
  }
  const totalRadius = radii.reduce((a, b) => a + b);
  const positions = [];
  let sum = 0;
  for (const r of radii) {
    sum += r;
    const ringCount = Math.round((count * sum) / totalRadius) - positions.length;
    for (let i = 0; i < ringCount; i += 1) {
      const turn = (2 * Math.PI * i) / ringCount - Math.PI / 2;
      const [cos, sin] = [Math.cos(turn), Math.sin(turn)];
      positions.push({ x: CENTER + r * cos, y: y + r * sin, cos, sin, dot });
    }
  }
  return positions;
}

/**
 * Lay out the diagram. The local node is the first dot, at the top of the ring, and the
 * others are sorted by name for stable positions. Each unreachable group is drawn
 * separately below a jagged line.
 */
export function layout(cluster) {
  const isMe = ({ name }) => name === cluster.me;
  const { well, slow, ended } = cluster.by;
  const order = (a, b) => isMe(b) - isMe(a) || (a.name < b.name ? -1 : 1);
  const ringMembers = [...well, ...slow, ...ended].sort(order);
  const isNamed = cluster.members.size <= MAX_LABELED;
  const radius = ringMembers.length < 5 ? 58 : isNamed ? 88 : 132;
  const middle = radius + 46;
  const dots = [];
  const tears = [];
  const addDots = (members, positions) =>
    members.forEach((member, i) => dots.push({ member, ...positions[i] }));
  addDots(ringMembers, ring(ringMembers.length, middle, radius));
  let height = middle + radius + (isNamed ? 35 : 20);
  for (const { time, members } of cluster.groups) {
    const { length } = members;
    tears.push({ y: height, time, length });
    if (length < 5) {
      const x = (i) => CENTER + (i - (length - 1) / 2) * 80;
      const position = { y: height + 46, cos: 0, sin: 1, dot: 8, isApart: true };
      addDots(
        members,
        members.map((_, i) => ({ x: x(i), ...position })),
      );
      height += 88;
    } else {
      const size = isNamed ? Math.min(88, Math.max(40, 6 * length)) : Math.min(110, 20 + 7 * Math.sqrt(length));
      const top = height + (isNamed ? 64 : 44);
      addDots(members, ring(length, top + size, size));
      height = top + 2 * size + 33;
    }
  }
  return { dots, tears, height, middle, radius, isNamed };
}
