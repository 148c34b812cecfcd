/**
 * The right side: the cluster as this node sees it, as a picture and as a table.
 */

import { CENTRE, WIDTH, layout } from "./layout.js";
import { health } from "./members.js";
import { Pure, button } from "./parts.js";
import { html } from "./preact.js";
import { clock, count, duration, nameOf, since } from "./words.js";

const MOST_ROWS = 12;
/** Of the table; a button shows all. */

const SIGN = { well: "●", slow: "◌", lost: "○", ended: "✕" };
const TEAR = "l6 -5l6 5".repeat(27);
const TICK = "l2.4 2.6l4.6 -5.4";

export function ClusterView({ app }) {
  const { cluster, chat } = app;
  const { members, status } = cluster;
  const line = app.shownLine;
  const receipt = line && chat.receiptOf(line);
  const whose = line && chat.isMine(line) ? "your" : "the";
  const isEverywhere = receipt?.members > 1 && receipt.have.length >= receipt.members;
  const legend = isEverywhere
    ? "Delivered to everyone"
    : `Received ${whose} ${clock(line?.time ?? 0)} message`;
  const about = receipt ? `✓ ${legend} · ` : "";
  const seen = { by: cluster.by, receipt, links: status.linked.join("\n") };
  return html`
    <aside class="cluster" aria-label="Cluster">
      ${members.size > 0 && html`<${Picture} ...${{ cluster, ...seen }} />`}
      <p class="foot">
        ${about}${count(status.linked.length, "direct link")}${" "}
        ${app.chosen && button("Done", () => app.choose(null))}
      </p>
      ${status.warnings.map(warning)}
      ${members.size > MOST_ROWS && html`<${Filter} app=${app} />`}
      <${Table} ...${{ app, cluster, receipt }} />
      <p class="foot">
        ${members.size === 1 && "No one else has joined yet. "}
        ${button("Invite someone", () => app.set({ dialog: "invite" }))}
      </p>
    </aside>
  `;
}

const warning = ({ member, text }) =>
  html`<p class="warning">${nameOf(member ? `${member}: ${text}` : text)}</p>`;

/** The picture. Its label is one sentence; the table says the same in words. */
class Picture extends Pure {
  render({ cluster, receipt }) {
    const { linked } = cluster.status;
    const { dots, tears, height, middle, radius, isNamed } = layout(cluster);
    const [me] = dots;
    const { well, slow } = cluster.by;
    const has = new Set(receipt?.have);
    const isSome = receipt?.members > receipt?.of;
    const number = receipt
      ? `${receipt.have.length}/${receipt.of}`
      : well.length + slow.length;
    const words = receipt ? (isSome ? "in sample" : "delivered") : "online";
    const isLinked = ({ member }) =>
      linked.includes(member.name) && health(member) !== "lost";
    const marks = (place) => ({
      isMe: place === me,
      hasIt: has.has(place.member.name),
      isPale: receipt && health(place.member) === "well" && !has.has(place.member.name),
      name: isNamed || place === me || place.isApart ? nameOf(place.member.name) : "",
    });
    const tear = ({ y, time, length }) => html`
      <path class="tear" d=${`M13 ${y + 6}${TEAR}`} />
      <text class="lost" x=${CENTRE} y=${y + 26}>
        ${length} unreachable ${since(time, Date.now())}
      </text>
    `;
    const link = (to) => html`<path class="link" d=${curve(me, to, middle, radius)} />`;
    const { text } = cluster.summary(Date.now());
    return html`
      <svg viewBox=${`0 0 ${WIDTH} ${height}`} role="img" aria-label=${text}>
        ${dots.filter(isLinked).map(link)}
        ${tears.map(tear)} ${dots.map((place) => dot(place, marks(place)))}
        <text class="big" x=${CENTRE} y=${middle + 4}>${number}</text>
        <text class="soft" x=${CENTRE} y=${middle + 21}>${words}</text>
      </svg>
    `;
  }
}

/** A link, bent around the number in the middle. */
function curve(me, { x, y }, middle, radius) {
  const side = x >= CENTRE ? 1 : -1;
  const isAcross = Math.abs(x - CENTRE) < radius * 0.75 && y > middle;
  const inwards = (a, b, centre) => ((a + b) / 2) * 0.7 + centre * 0.3;
  const [bendX, bendY] = isAcross
    ? [CENTRE + side * Math.max(90, radius * 0.95), middle]
    : [inwards(me.x, x, CENTRE), inwards(me.y, y, middle)];
  return `M${me.x} ${me.y}Q${bendX} ${bendY} ${x} ${y}`;
}

/** A member: how it is shows in shape and in colour. */
function dot({ member, x, y, cos, sin, dot: size }, { isMe, hasIt, isPale, name }) {
  const how = health(member);
  const arm = size * 0.6;
  const [a, b] = [2 * arm, -2 * arm];
  const cross = `M${x - arm} ${y - arm}l${a} ${a}m0 ${b}l${b} ${a}`;
  const radius = how === "well" ? size : size - 1;
  const circle = html`<circle class="dot" cx=${x} cy=${y} r=${radius} />`;
  const away = size + (isMe ? 11 : 6);
  const anchor = Math.abs(cos) < 0.1 ? "middle" : cos > 0 ? "start" : "end";
  // at the very top and bottom names stand further out, or they would touch
  const label = html`<text
    x=${x + away * cos}
    y=${y + (away + 3) * sin + 5 * sin ** 31 + 4}
    text-anchor=${anchor}
  >${name.length > 14 ? `${name.slice(0, 13)}…` : name}</text>`;
  return html`<g class=${`${how} ${isPale ? "pale" : ""}`}>
    <title>${nameOf(member.name)}: ${stateOf(member, isMe)}</title>
    ${how === "ended" ? html`<path class="dot" d=${cross} />` : circle}
    ${hasIt && size > 6 && html`<path class="tick" d=${`M${x - 3.4} ${y + 0.2}${TICK}`} />`}
    ${isMe && html`<circle class="halo" cx=${x} cy=${y} r=${size + 3.5} />`}
    ${name && label}
  </g>`;
}

/** `unreachable for 4 min`. */
function stateOf(member, isMe) {
  const { status, since: time, rtt_ms: trip } = member;
  return {
    lost: `unreachable for ${duration(time, Date.now())}`,
    slow: "slow to respond",
    ended: `${status === "left" ? "left at" : "offline since"} ${clock(time)}`,
    well: isMe ? "this node" : trip === null ? "online" : `${trip.toFixed(1)} ms`,
  }[health(member)];
}

const Filter = ({ app }) =>
  html`<input
    type="search"
    aria-label="Filter members"
    placeholder="Filter by name, address or tag"
    onInput=${(event) => app.set({ filter: event.target.value.toLowerCase() })}
  />`;

/** Everybody, the unwell first; many who were lost together are one row. */
function Table({ app, cluster, receipt }) {
  const { filter, isUnfolded } = app;
  const { well, slow, ended } = cluster.by;
  const isMe = ({ name }) => name === cluster.me;
  const fits = ({ name, address, tags }) =>
    !filter ||
    [name, address, ...Object.values(tags)].some((text) =>
      text.toLowerCase().includes(filter),
    );
  const unfold = () => app.set({ isUnfolded: true });
  const has = new Set(receipt?.have);
  const tick = html`<span role="img" aria-label="Delivered">✓</span>`;
  const row = (how, name, state, more, hasIt) => html`
    <tr key=${name} class=${how}>
      <td aria-hidden="true">${SIGN[how]}</td>
      <td>${more}</td>
      <td>${state}</td>
      <td>${hasIt && tick}</td>
    </tr>
  `;
  const one = (member) => {
    const isOpen = app.member === member.name;
    const open = () => app.set({ member: isOpen ? null : member.name });
    const name = html`<button aria-expanded=${isOpen} onClick=${open}>
        <bdi>${nameOf(member.name)}</bdi>
      </button>
      ${isOpen && html`<${Member} ...${{ app, member, isMe: isMe(member) }} />`}`;
    const state = stateOf(member, isMe(member));
    return row(health(member), member.name, state, name, has.has(member.name));
  };
  const many = ({ members }) => {
    const names = button(count(members.length, "member"), unfold, "");
    return row("lost", members[0].name, stateOf(members[0]), names);
  };
  const group = (lost) =>
    lost.members.length < 4 || filter || isUnfolded ? lost.members.filter(fits) : lost;
  const others = [
    ...slow,
    ...ended,
    ...well.filter(isMe),
    ...well.filter((each) => !isMe(each)),
  ];
  const rows = [...cluster.groups.flatMap(group), ...others.filter(fits)];
  const more = isUnfolded ? 0 : rows.length - MOST_ROWS;
  const shown = more > 0 ? rows.slice(0, MOST_ROWS) : rows;
  return html`
    <table aria-label="Members">
      <tbody>${shown.map((each) => (each.members ? many : one)(each))}</tbody>
    </table>
    ${more > 0 && button(`Show ${more} more`, unfold)}
    ${!rows.length && html`<p class="foot">No matching members.</p>`}
  `;
}

/** What else is known of one member. */
function Member({ app, member, isMe }) {
  const { name, id, address, tags, status } = member;
  const told = Object.entries(tags).filter(([tag]) => tag !== "gc");
  const isGone = status === "dead";
  const there = app.chat.people.find(({ user }) => user?.node === name);
  return html`
    <p class="soft">
      ${address}${app.cluster.status.linked.includes(name) && ", directly linked"}
      ${told.map(([tag, value]) => html`<br />${nameOf(`${tag} = ${value}`)}`)}
    </p>
    ${id && !isMe && button("Message", () => app.go(there?.name ?? `@${name}`), "act")}
    ${isGone && html`<p class="soft">To remove this member permanently, run <code>gossipchat forget</code>.</p>`}
  `;
}
