/** The team that this node belongs to, and what the user is allowed to change in it. */

import { follow, greeting, list } from "../api/client.js";
import { safeName } from "../ui/format.js";
import { computed, signal } from "../vendor/preact.js";

/** @import { PersonInfo, TeamInfo } from "../api/schema.js" */

const RANKS = { owner: 3, admin: 2, member: 1 };

export const ROLE_LABELS = { owner: "Owner", admin: "Admin", member: "Member" };

/** This is null for a moment after the page has loaded. */
export const team = signal(/** @type {TeamInfo | null} */ (null));

export const isTeam = computed(() => team.value?.mode === "team");

/** Who can read a public room, as the subject of a sentence. */
export const everyone = computed(() => `Everyone in ${isTeam.value ? "your team" : "the cluster"}`);

export const teamName = computed(() => safeName(team.value?.name || "gossipchat"));

/** Whether the user runs this node, as opposed to being hosted on it. */
export const runsNode = computed(() => greeting.value?.is_owner ?? false);

export const isAdmin = computed(() => team.value?.role === "owner" || team.value?.role === "admin");

/** Whether the user can sign changes to the roster here. Only their primary device can. */
export const canSign = computed(() => runsNode.value && (team.value?.is_primary_device ?? false));

export const canInvite = computed(() => canSign.value && isAdmin.value);

export const canAddAccounts = computed(() => isTeam.value && canInvite.value);

/**
 * Return whether the user can remove a person, and change their role and devices.
 *
 * @param {PersonInfo} person
 */
export function canManage(person) {
  const ownRole = team.value?.role;
  if (!canSign.value || !ownRole || !person.role) return false;
  return RANKS[ownRole] > RANKS[person.role];
}

export async function refreshTeam() {
  [team.value] = await list("team");
}

/** Keep `team` current on a new connection. */
export function followTeam() {
  follow("team", { follow: true }, (info) => {
    team.value = info;
  });
}
