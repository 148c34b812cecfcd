/** Points and arcs on a circle around the origin. Angles are degrees, clockwise from the top. */

/**
 * @param {number} radius
 * @param {number} angle
 */
export function pointAt(radius, angle) {
  const radians = (angle * Math.PI) / 180;
  const round = (/** @type {number} */ value) => Math.round(value * 100) / 100;
  return { x: round(radius * Math.sin(radians)), y: round(-radius * Math.cos(radians)) };
}

/**
 * Return the SVG path of an arc.
 *
 * @param {number} radius
 * @param {number} from
 * @param {number} to
 */
export function arcPath(radius, from, to) {
  const start = pointAt(radius, from);
  // An arc that ends where it starts would not be drawn at all.
  const end = pointAt(radius, Math.min(to, from + 359.5));
  const isLarge = to - from > 180;
  return `M${start.x} ${start.y}A${radius} ${radius} 0 ${Number(isLarge)} 1 ${end.x} ${end.y}`;
}

/**
 * Return the SVG path of a curve between two points on the circle, bent toward the center.
 *
 * @param {number} radius
 * @param {number} from
 * @param {number} to
 * @param {number} bend The distance of the control point from the center.
 */
export function chordPath(radius, from, to, bend) {
  const start = pointAt(radius, from);
  const control = pointAt(bend, (from + to) / 2);
  const end = pointAt(radius, to);
  return `M${start.x} ${start.y}Q${control.x} ${control.y} ${end.x} ${end.y}`;
}
