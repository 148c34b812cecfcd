/** A person's avatar and name. */

import { html } from "../vendor/preact.js";
import { safeName } from "./format.js";

/** @typedef {"online" | "away" | "idle" | "offline" | "unreachable" | "removed" | "unknown"} Presence */

export const PRESENCE_LABELS = {
  online: "Online",
  away: "Away",
  idle: "Not in chat",
  offline: "Offline",
  unreachable: "Unreachable",
  removed: "No longer here",
  unknown: "",
};

const HUES = [165, 212, 340, 28, 275, 85, 192, 5, 48, 305, 130, 240];

/** The shapes differ as well as the colors. A ring means that the person is not there. */
const PRESENCE_SHAPES = {
  online: "M6 2a4 4 0 1 0 .01 0z",
  away: "M5.5 2A4 4 0 1 0 10 6.5 3.3 3.3 0 0 1 5.5 2z",
  idle: "M6 2.8a3.2 3.2 0 1 0 .01 0z",
  offline: "M6 2.8a3.2 3.2 0 1 0 .01 0z",
  unreachable: "M6 2.5 9.6 9H2.4z",
  removed: "M2.5 5.2h7v1.6h-7z",
};

/**
 * Return the name to show for a person or for the sender of a message.
 *
 * Anyone can choose any display name, whereas nicks are unique. Wherever it matters who
 * is who, use the `PersonName` component, which adds the nick.
 *
 * @param {{nick: string, name?: string}} person
 */
export function displayName({ nick, name }) {
  return safeName(name || nick);
}

/**
 * A colored initial. The color depends on the person's ID, so it survives a rename.
 *
 * @param {object} props
 * @param {{id: string, nick: string, name?: string}} props.person
 * @param {Presence} [props.presence] Adds a presence indicator.
 * @param {number} [props.size] In pixels. Without it, the style sheet decides.
 */
export function Avatar({ person, presence, size }) {
  const [initial = "?"] = displayName(person).match(/[\p{L}\p{N}]/u) ?? [];
  const style = { "--hue": hueOf(person.id), "--size": size && `${size}px` };
  return html`<span class="avatar" style=${style} data-initial=${initial.toUpperCase()}>
    ${
      presence &&
      presence !== "unknown" &&
      html`<svg class="presence ${presence}" viewBox="0 0 12 12" role="img" aria-label=${PRESENCE_LABELS[presence]}>
      <path d=${PRESENCE_SHAPES[presence]} />
    </svg>`
    }
  </span>`;
}

/**
 * A person's name. Anyone can choose any display name, so the nick, which is unique, is
 * shown as well unless the two are the same.
 *
 * @param {{person: {nick: string, name?: string}}} props
 */
export function PersonName({ person }) {
  const name = displayName(person);
  const nick = safeName(person.nick);
  // Only ASCII is folded. Other letters can change into look-alikes of a different nick.
  const isSame = name.replace(/[A-Z]/g, (letter) => letter.toLowerCase()) === nick || name === nick;
  return html`<span class="person-name">
    <bdi class="name">${name}</bdi>${!isSame && html`${" "}<bdi class="nick">@${nick}</bdi>`}
  </span>`;
}

/** @param {string} id */
function hueOf(id) {
  let hash = 0;
  for (const character of id) hash = (hash * 31 + character.charCodeAt(0)) % 65521;
  return HUES[hash % HUES.length];
}
