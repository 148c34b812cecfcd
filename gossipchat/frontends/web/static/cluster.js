/**
 * The right pane: this node's view of the cluster, as a diagram and a table.
 */

import { CENTER, WIDTH, layout } from "./layout.js";
import { health } from "./members.js";
import { Pure, button } from "./parts.js";
import { html } from "./preact.js";
import { clock, count, duration, nameOf, since } from "./words.js";

/** Maximum number of table rows shown until the user expands the table. */
const MAX_ROWS = 12;

const SIGN = { well: "●", slow: "◌", lost: "○", ended: "✕" };
const TEAR = "l6 -5l6 5".repeat(27);
const TICK = "l2.4 2.6l4.6 -5.4";

export function ClusterView({ app }) {
  const { cluster, chat } = app;
  const { members, status } = cluster;
  const message = app.shownMessage;
  const receipt = message && chat.receiptOf(message);
  const whose = message?.is_own ? "your" : "the";
  const isEverywhere = receipt?.members > 1 && receipt.have.length >= receipt.members;
  const legend = isEverywhere
    ? "Delivered to everyone"
    : `Received ${whose} ${clock(message?.time ?? 0)} message`;
  const about = receipt ? `✓ ${legend} · ` : "";
  const seen = { by: cluster.by, receipt, links: status.linked.join("\n") };
  return html`
    <aside class="cluster" aria-label="Cluster">
      ${members.size > 0 && html`<${Diagram} ...${{ cluster, ...seen }} />`}
      <p class="foot">
        ${about}${count(status.linked.length, "direct link")}${" "}
        ${app.chosen && button("Done", () => app.choose(null))}
      </p>
      ${status.warnings.map(warning)}
      ${members.size > MAX_ROWS && html`<${Filter} app=${app} />`}
      <${Table} ...${{ app, cluster, receipt }} />
      <p class="foot">
        ${members.size === 1 && "No one else has joined yet. "}
        ${chat.me.is_owner && button("Invite someone", () => app.set({ dialog: "invite" }))}
      </p>
    </aside>
  `;
}

const warning = ({ member, text }) =>
  html`<p class="warning">${nameOf(member ? `${member}: ${text}` : text)}</p>`;

/** The cluster diagram. Its label is a summary; the table gives the details as text. */
class Diagram extends Pure {
  render({ cluster, receipt }) {
    const { linked } = cluster.status;
    const { dots, tears, height, middle, radius, isNamed } = layout(cluster);
    const [me] = dots;
    const { well, slow } = cluster.by;
    const recipients = new Set(receipt?.have);
    const isSample = receipt?.members > receipt?.of;
    const number = receipt
      ? `${receipt.have.length}/${receipt.of}`
      : well.length + slow.length;
    const caption = receipt ? (isSample ? "in sample" : "delivered") : "online";
    const isLinked = ({ member }) =>
      linked.includes(member.name) && health(member) !== "lost";
    const marks = (position) => ({
      isMe: position === me,
      isDelivered: recipients.has(position.member.name),
      isPale: receipt && health(position.member) === "well" && !recipients.has(position.member.name),
      name: isNamed || position === me || position.isApart ? nameOf(position.member.name) : "",
    });
    const tear = ({ y, time, length }) => html`
      <path class="tear" d=${`M13 ${y + 6}${TEAR}`} />
      <text class="lost" x=${CENTER} y=${y + 26}>
        ${length} unreachable ${since(time, Date.now())}
      </text>
    `;
    const link = (to) => html`<path class="link" d=${curve(me, to, middle, radius)} />`;
    const { text } = cluster.summary(Date.now());
    return html`
      <svg viewBox=${`0 0 ${WIDTH} ${height}`} role="img" aria-label=${text}>
        ${dots.filter(isLinked).map(link)}
        ${tears.map(tear)} ${dots.map((position) => dot(position, marks(position)))}
        <text class="big" x=${CENTER} y=${middle + 4}>${number}</text>
        <text class="soft" x=${CENTER} y=${middle + 21}>${caption}</text>
      </svg>
    `;
  }
}

/** Return the SVG path of a link, curved around the number in the center. */
function curve(me, { x, y }, middle, radius) {
  const side = x >= CENTER ? 1 : -1;
  const isAcross = Math.abs(x - CENTER) < radius * 0.75 && y > middle;
  const inwards = (a, b, center) => ((a + b) / 2) * 0.7 + center * 0.3;
  const [bendX, bendY] = isAcross
    ? [CENTER + side * Math.max(90, radius * 0.95), middle]
    : [inwards(me.x, x, CENTER), inwards(me.y, y, middle)];
  return `M${me.x} ${me.y}Q${bendX} ${bendY} ${x} ${y}`;
}

/** Draw a member. Both shape and color indicate its health. */
function dot({ member, x, y, cos, sin, dot: size }, { isMe, isDelivered, isPale, name }) {
  const memberHealth = health(member);
  const arm = size * 0.6;
  const [a, b] = [2 * arm, -2 * arm];
  const cross = `M${x - arm} ${y - arm}l${a} ${a}m0 ${b}l${b} ${a}`;
  const radius = memberHealth === "well" ? size : size - 1;
  const circle = html`<circle class="dot" cx=${x} cy=${y} r=${radius} />`;
  const away = size + (isMe ? 11 : 6);
  const anchor = Math.abs(cos) < 0.1 ? "middle" : cos > 0 ? "start" : "end";
  // Labels at the very top and bottom sit further out so that they do not overlap.
  const label = html`<text
    x=${x + away * cos}
    y=${y + (away + 3) * sin + 5 * sin ** 31 + 4}
    text-anchor=${anchor}
  >${name.length > 14 ? `${name.slice(0, 13)}…` : name}</text>`;
  return html`<g class=${`${memberHealth} ${isPale ? "pale" : ""}`}>
    <title>${nameOf(member.name)}: ${stateOf(member, isMe)}</title>
    ${memberHealth === "ended" ? html`<path class="dot" d=${cross} />` : circle}
    ${isDelivered && size > 6 && html`<path class="tick" d=${`M${x - 3.4} ${y + 0.2}${TICK}`} />`}
    ${isMe && html`<circle class="halo" cx=${x} cy=${y} r=${size + 3.5} />`}
    ${name && label}
  </g>`;
}

/** Describe a member's status, such as `unreachable for 4 min`. */
function stateOf(member, isMe) {
  const { status, since: time, rtt_ms: rttMs } = member;
  const route = member.relayed ? "relayed, " : "";
  const latency = rttMs === null ? "online" : `${rttMs.toFixed(1)} ms`;
  return {
    lost: `unreachable for ${duration(time, Date.now())}`,
    slow: "not responding",
    ended: `${status === "left" ? "left at" : "offline since"} ${clock(time)}`,
    well: route + (isMe ? "this node" : latency),
  }[health(member)];
}

const Filter = ({ app }) =>
  html`<input
    type="search"
    aria-label="Filter members"
    placeholder="Filter by name, address or tag"
    onInput=${(event) => app.set({ filter: event.target.value.toLowerCase() })}
  />`;

/**
 * The member table, unhealthy members first. A large unreachable group collapses into
 * one row.
 */
function Table({ app, cluster, receipt }) {
  const { filter, isUnfolded } = app;
  const { well, slow, ended } = cluster.by;
  const isMe = ({ name }) => name === cluster.me;
  const matchesFilter = ({ name, address, tags }) =>
    !filter ||
    [name, address, ...Object.values(tags)].some((text) =>
      text.toLowerCase().includes(filter),
    );
  const unfold = () => app.set({ isUnfolded: true });
  const recipients = new Set(receipt?.have);
  const tick = html`<span role="img" aria-label="Delivered">✓</span>`;
  const row = (memberHealth, name, state, more, isDelivered) => html`
    <tr key=${name} class=${memberHealth}>
      <td aria-hidden="true">${SIGN[memberHealth]}</td>
      <td>${more}</td>
      <td>${state}</td>
      <td>${isDelivered && tick}</td>
    </tr>
  `;
  const memberRow = (member) => {
    const isOpen = app.member === member.name;
    const open = () => app.set({ member: isOpen ? null : member.name });
    const name = html`<button aria-expanded=${isOpen} onClick=${open}>
        <bdi>${nameOf(member.name)}</bdi>
      </button>
      ${isOpen && html`<${Member} ...${{ app, member, isMe: isMe(member) }} />`}`;
    const state = stateOf(member, isMe(member));
    return row(health(member), member.name, state, name, recipients.has(member.name));
  };
  const groupRow = ({ members }) => {
    const names = button(count(members.length, "member"), unfold, "");
    return row("lost", members[0].name, stateOf(members[0]), names);
  };
  const group = (lost) =>
    lost.members.length < 4 || filter || isUnfolded ? lost.members.filter(matchesFilter) : lost;
  const others = [
    ...slow,
    ...ended,
    ...well.filter(isMe),
    ...well.filter((each) => !isMe(each)),
  ];
  const rows = [...cluster.groups.flatMap(group), ...others.filter(matchesFilter)];
  const more = isUnfolded ? 0 : rows.length - MAX_ROWS;
  const shown = more > 0 ? rows.slice(0, MAX_ROWS) : rows;
  return html`
    <table aria-label="Members">
      <tbody>${shown.map((each) => (each.members ? groupRow : memberRow)(each))}</tbody>
    </table>
    ${more > 0 && button(`Show ${more} more`, unfold)}
    ${!rows.length && html`<p class="foot">No matching members.</p>`}
  `;
}

/** Tags that gossipchat sets for its own use. */
const HIDDEN_TAGS = ["gc", "gc-route"];

/** Return a member's address, and the relays through which it is reached. */
function locationOf({ address, relayed, route, via }) {
  const location = relayed ? "Relayed" : address;
  if (route === "relay") return `${location} via ${via.map(nameOf).join(", ")}`;
  return route === "lan" ? `${location}, on this LAN` : location;
}

/** The expanded details of a member. */
function Member({ app, member, isMe }) {
  const { name, id, tags, status } = member;
  const visibleTags = Object.entries(tags).filter(([tag]) => !HIDDEN_TAGS.includes(tag));
  const isGone = status === "dead";
  const person = [...app.chat.people.values()].find(
    ({ kind, devices }) => kind === "owner" && devices.some((device) => device.id === id),
  );
  return html`
    <p class="soft">
      ${locationOf(member)}${app.cluster.status.linked.includes(name) && ", directly linked"}
      ${visibleTags.map(([tag, value]) => html`<br />${nameOf(`${tag} = ${value}`)}`)}
    </p>
    ${person && !isMe && button("Message", () => app.go(app.chat.roomWith(person)), "act")}
    ${isGone && html`<p class="soft">To remove this member permanently, run <code>gossipchat forget</code>.</p>`}
  `;
}
