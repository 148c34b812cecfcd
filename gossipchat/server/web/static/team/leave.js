/** Leave the team. The node then restarts alone, and the page reloads into the welcome page. */

import { request } from "../api/client.js";
import { privateRooms } from "../state/conversations.js";
import { team, teamName } from "../state/team.js";
import { confirmAction } from "../ui/dialog.js";
import { formatNames, safeName } from "../ui/format.js";
import { showError, showToast } from "../ui/toast.js";
import { html } from "../vendor/preact.js";

const FAREWELL_KEY = "farewell";

/** What the user should know about the team that they left before this page was loaded. */
export const farewell = sessionStorage.getItem(FAREWELL_KEY);
sessionStorage.removeItem(FAREWELL_KEY);

export async function leaveTeam() {
  const name = teamName.value;
  const ownerWarning = html`<p>
    <b>You own this team.</b> Make someone else the owner first, or only the recovery key will be
    able to choose admins.
  </p>`;
  const created = privateRooms.values().filter((room) => room.needs_you);
  const founderWarning = html`<p>
    You founded <bdi>${formatNames(
      created.map(({ room }) => safeName(room)),
      Infinity,
    )}</bdi>. Once you have left,
    nobody can appoint room admins there until a member continues the room in a new one.
  </p>`;
  const isConfirmed = await confirmAction({
    title: html`Leave <bdi>${name}</bdi>?`,
    body: html`<div class="stack">
      <p>You’ll need a new invite to rejoin, and you’ll start as a new person.</p>
      ${team.value?.role === "owner" && ownerWarning}
      ${created.length > 0 && founderWarning}
    </div>`,
    action: "Leave team",
  });
  if (!isConfirmed) return;
  showToast("Leaving the team…");
  try {
    const { needs_removal, former_data } = await request("leave_team");
    const todo = needs_removal ? " The team doesn’t know yet, so ask an admin to remove you." : "";
    sessionStorage.setItem(FAREWELL_KEY, `You left ${name}.${todo} Its data is in ${former_data}.`);
  } catch (error) {
    showError(error);
  }
}
