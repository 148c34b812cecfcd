/** The illustration on the welcome page: a team that keeps chatting without one device. */

import { arcPath, chordPath, pointAt } from "../network/geometry.js";
import { ICON_PATHS } from "../ui/icons.js";
import { html } from "../vendor/preact.js";

const RADIUS = 172;
const DEVICE_COUNT = 7;
const STEP = 360 / DEVICE_COUNT;
const ABSENT_INDEX = 3;
const CONNECTED = [0, 1, 2, 4, 5, 6];

export function WelcomeArt() {
  const chords = CONNECTED.flatMap((from) =>
    CONNECTED.filter((to) => to - from > 1 && to - from < DEVICE_COUNT - 1).map((to) =>
      chordPath(RADIUS, from * STEP, to * STEP, 0),
    ),
  );
  return html`<aside class="welcome-art" aria-label="About gossipchat">
    <svg viewBox="-244 -222 488 490" aria-hidden="true">
      <path class="chord" d=${chords.join("")} />
      <path class="arc" d=${arcPath(RADIUS, -3 * STEP, 2 * STEP)} />
      <path class="arc broken" d=${arcPath(RADIUS, 2 * STEP, 4 * STEP)} />
      ${Array.from({ length: DEVICE_COUNT }, (_, index) => html`<${ArtDevice} index=${index} />`)}
      <g class="bubble" transform="translate(-98 -34)">
        <path d="M16 0H180a16 16 0 0 1 16 16V52a16 16 0 0 1-16 16H4a4 4 0 0 1-4-4V16A16 16 0 0 1 16 0z" />
        <text x="16" y="28">Internet’s out. Lunch?</text>
        <path class="gauge-arc" transform="translate(24 47)" d=${arcPath(6, -154, 154)} />
        <text class="receipt" x="38" y="51.5">6 of 7 devices have it</text>
      </g>
    </svg>
    <h2>Team chat that keeps working<br />when the internet doesn’t.</h2>
    <p>
      Messages go straight between your team’s computers. Leave one switched on, and anyone who was
      away can catch up at any time.
    </p>
  </aside>`;
}

/** @param {{index: number}} props */
function ArtDevice({ index }) {
  const isAbsent = index === ABSENT_INDEX;
  const { x, y } = pointAt(isAbsent ? RADIUS + 58 : RADIUS, index * STEP);
  const icon = index === 1 || isAbsent ? ICON_PATHS.desktop : ICON_PATHS.laptop;
  const check = html`<circle class="seal" cx="21" cy="20" r="10" />
    <path class="tick" d="m17.3 20.2 2.6 2.6 4.8-5.4" />`;
  return html`<g
    class="device ${isAbsent ? "absent" : ""} ${index === 0 ? "local" : ""}"
    transform="translate(${x} ${y})"
  >
    <circle class="halo" r="35" />
    <circle class="disc" r="28" />
    <path class="symbol" transform="translate(-13 -13) scale(1.3)" d=${icon} />
    ${isAbsent ? html`<text x="40" y="5">Catches up later</text>` : check}
  </g>`;
}
