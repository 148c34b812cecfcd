/**
 * Cluster membership as reported by the node, and text that summarizes it. No I/O.
 */

import { count, several, since } from "./words.js";

/** Membership changes of one type within this interval are reported together. */
const GROUPING_MS = 5000;

const MAX_GROUPS = 3;
const MAX_UPDATES = 50;

/** Classify a member's health as "well", "slow", "lost" or "ended". */
export function health({ status, cause }) {
  if (status === "alive") return "well";
  if (status === "suspect") return "slow";
  return status === "left" || cause === "crashed" ? "ended" : "lost";
}

const byName = (a, b) => (a.name < b.name ? -1 : 1);
const isGone = (member) => ["lost", "ended"].includes(health(member));

/** The cluster as seen by the local node, whose name is `me`. */
export class Cluster {
  constructor(me, updates = []) {
    this.me = me;
    this.members = new Map();
    /** The latest `status` response (docs/reference/api.md). */
    this.status = { linked: [], behind: {}, warnings: [] };
    /**
     * Recent `{type, time, names}` records. `type` is "lost", "ended", "back" or "new".
     */
    this.updates = updates;
  }

  /** Apply a member record from the node. Returns the type of the update, or null. */
  memberChanged(member) {
    const before = this.members.get(member.name);
    this.members.set(member.name, member);
    this.sorted = null;
    let type = null;
    if (isGone(member)) type = health(member);
    else if (before && isGone(before)) type = "back";
    else if (!before && member.time) type = "new"; // Not part of the initial listing.
    if (member.name === this.me || (before && health(before) === type)) return null;
    if (type) this.addUpdate(type, member.name, Date.parse(member.since));
    return type;
  }

  addUpdate(type, name, time) {
    const isSame = (update) =>
      update.type === type && Math.abs(update.time - time) < GROUPING_MS;
    const existing = this.updates.find(isSame) ?? { type, time, names: [] };
    const names = [...new Set([...existing.names, name])];
    this.updates = [...this.updates.filter((update) => update !== existing), { ...existing, names }]
      .sort((a, b) => a.time - b.time)
      .slice(-MAX_UPDATES);
  }

  /** Members grouped by health and sorted by name. Cached until a member changes. */
  get by() {
    if (this.sorted) return this.sorted;
    const by = { well: [], slow: [], lost: [], ended: [] };
    for (const member of [...this.members.values()].sort(byName))
      by[health(member)].push(member);
    return (this.sorted = by);
  }

  /**
   * Unreachable members as `{time, members}`, grouped by when contact was lost, newest
   * first.
   */
  get groups() {
    const groups = [];
    const moment = (member) => Date.parse(member.since);
    for (const member of [...this.by.lost].sort((a, b) => moment(b) - moment(a))) {
      const last = groups.at(-1);
      const isTogether = last?.time - moment(member) < GROUPING_MS;
      if (isTogether || groups.length === MAX_GROUPS) last.members.push(member);
      else groups.push({ members: [member] });
      groups.at(-1).time = moment(member);
    }
    for (const { members } of groups) members.sort(byName);
    return groups;
  }

  /** Summarize the cluster's status. `isBad` is true if any member is unreachable. */
  summary(now) {
    const { well, slow, lost, ended } = this.by;
    const online = well.length + slow.length;
    const missing = Object.values(this.status.behind).reduce((a, b) => a + b, 0);
    const names = (members) => several(members.map(({ name }) => name));
    const parts = [];
    parts.push(online === 1 ? "No one else online" : `${online} online`);
    if (slow.length) parts.push(`${names(slow)} not responding`);
    if (lost.length)
      parts.push(`${names(lost)} unreachable ${since(this.groups[0].time, now)}`);
    if (ended.length)
      parts.push(`${names(ended)} ${ended.length > 1 ? "are" : "is"} offline`);
    if (missing) parts.push(`syncing ${count(missing, "message")}`);
    return { isBad: lost.length > 0, text: parts.join(" · ") };
  }
}

/** Return the timeline text for a membership update. */
export function updateText({ type, names }) {
  const nameList = several(names, 5);
  const isOne = names.length === 1;
  return {
    lost: `${nameList} can't be reached. They'll catch up when they reconnect.`,
    ended: `${nameList} went offline.`,
    back: `${nameList} ${isOne ? "is" : "are"} back online.`,
    new: `${nameList} joined the cluster.`,
  }[type];
}
