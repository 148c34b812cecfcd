/**
 * The members as the node tells of them, and what there is to say about that. Pure.
 */

import { count, several, since } from "./words.js";

const TOGETHER_MS = 5000;
/** Who is lost, or back, within so long of each other is told of in one sentence. */

const MOST_GROUPS = 3;
const MOST_NEWS = 50;

/** How a member is, as seen from here: "well", "slow", "lost" or "ended". */
export function health({ status, cause }) {
  if (status === "alive") return "well";
  if (status === "suspect") return "slow";
  return status === "left" || cause === "crashed" ? "ended" : "lost";
}

const byName = (a, b) => (a.name < b.name ? -1 : 1);
const isGone = (member) => ["lost", "ended"].includes(health(member));

/** The cluster as this node, *me*, sees it. */
export class Cluster {
  constructor(me, news = []) {
    this.me = me;
    this.members = new Map();
    this.status = { linked: [], behind: {}, warnings: [] };
    /** What `status` of docs/reference/api.md says. */
    this.news = news;
    /** `{what, time, names}`: who was "lost", "ended", came "back" or is "new". */
  }

  /** Take in what the node says of *member*; the news that it is. */
  memberChanged(member) {
    const before = this.members.get(member.name);
    this.members.set(member.name, member);
    this.sorted = null;
    let what = null;
    if (isGone(member)) what = health(member);
    else if (before && isGone(before)) what = "back";
    else if (!before && member.time) what = "new"; // not one of the first listing
    if (member.name === this.me || (before && health(before) === what)) return null;
    if (what) this.tell(what, member.name, Date.parse(member.since));
    return what;
  }

  tell(what, name, time) {
    const isSame = (one) =>
      one.what === what && Math.abs(one.time - time) < TOGETHER_MS;
    const same = this.news.find(isSame) ?? { what, time, names: [] };
    const names = [...new Set([...same.names, name])];
    this.news = [...this.news.filter((one) => one !== same), { ...same, names }]
      .sort((a, b) => a.time - b.time)
      .slice(-MOST_NEWS);
  }

  /** Everybody, by how they are and by name: the same object until somebody changes. */
  get by() {
    if (this.sorted) return this.sorted;
    const by = { well: [], slow: [], lost: [], ended: [] };
    for (const member of [...this.members.values()].sort(byName))
      by[health(member)].push(member);
    return (this.sorted = by);
  }

  /** Those without contact, `{time, members}`: who was lost together. The latest first. */
  get groups() {
    const groups = [];
    const moment = (member) => Date.parse(member.since);
    for (const member of [...this.by.lost].sort((a, b) => moment(b) - moment(a))) {
      const last = groups.at(-1);
      const isTogether = last?.time - moment(member) < TOGETHER_MS;
      if (isTogether || groups.length === MOST_GROUPS) last.members.push(member);
      else groups.push({ members: [member] });
      groups.at(-1).time = moment(member);
    }
    for (const { members } of groups) members.sort(byName);
    return groups;
  }

  /** How things are, in a sentence; `isBad`: somebody can't be reached. */
  summary(now) {
    const { well, slow, lost, ended } = this.by;
    const here = well.length + slow.length;
    const missing = Object.values(this.status.behind).reduce((a, b) => a + b, 0);
    const names = (members) => several(members.map(({ name }) => name));
    const told = [];
    told.push(here === 1 ? "No one else online" : `${here} online`);
    if (lost.length)
      told.push(`${names(lost)} unreachable ${since(this.groups[0].time, now)}`);
    if (ended.length)
      told.push(`${names(ended)} ${ended.length > 1 ? "are" : "is"} offline`);
    if (missing) told.push(`syncing ${count(missing, "message")}`);
    return { isBad: lost.length > 0, text: told.join(" · ") };
  }
}

/** The sentence that a room shows for one of the news. */
export function newsText({ what, names }) {
  const who = several(names, 5);
  const isOne = names.length === 1;
  return {
    lost: `${who} can't be reached. They'll catch up when they reconnect.`,
    ended: `${who} went offline.`,
    back: `${who} ${isOne ? "is" : "are"} back online.`,
    new: `${who} joined the cluster.`,
  }[what];
}
