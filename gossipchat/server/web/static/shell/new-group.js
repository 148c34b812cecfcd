/** The dialog for choosing the people of a group direct message. */

import { request } from "../api/client.js";
import { rememberConversation } from "../state/conversations.js";
import { showConversation } from "../state/navigation.js";
import { people } from "../state/people.js";
import { Avatar, PersonName } from "../ui/avatar.js";
import { Checkbox, ErrorMessage, useAction } from "../ui/controls.js";
import { Dialog, DialogActions, openDialog } from "../ui/dialog.js";
import { SearchField } from "../ui/text-field.js";
import { html, useState } from "../vendor/preact.js";

/** @import { PersonInfo } from "../api/schema.js" */

/** The rest are found by searching. */
const MAX_SUGGESTIONS = 8;

export const openNewGroup = () => openDialog(NewGroup);

/** @param {{onClose: () => void}} props */
function NewGroup({ onClose }) {
  const [query, setQuery] = useState("");
  const [chosen, setChosen] = useState(/** @type {string[]} */ ([]));
  const { onSubmit, error, isBusy } = useAction();
  const typed = query.trim().toLowerCase();
  const others = people
    .values()
    .filter(({ is_self, is_removed, kind }) => !is_self && !is_removed && kind !== "bot")
    .sort((a, b) => (a.nick < b.nick ? -1 : 1));
  const matches = others
    .filter(({ nick, name }) => `@${nick} ${name}`.toLowerCase().includes(typed))
    .slice(0, MAX_SUGGESTIONS);
  // Everyone who will be able to read the conversation stays in view.
  const shown = others.filter((person) => chosen.includes(person.id) || matches.includes(person));

  async function start() {
    const group = await request("join", { room: chosen.map((id) => `@${id}`).join(",") });
    rememberConversation(group);
    showConversation(group.id);
    onClose();
  }

  /** @param {PersonInfo} person */
  function renderPerson(person) {
    const isChosen = chosen.includes(person.id);
    const toggle = () =>
      setChosen(isChosen ? chosen.filter((id) => id !== person.id) : [...chosen, person.id]);
    return html`<${Checkbox} key=${person.id} checked=${isChosen} onChange=${toggle}>
      <${Avatar} person=${person} size=${24} /><${PersonName} person=${person} />
    <//>`;
  }

  return html`<${Dialog} title="New group message" onClose=${onClose}>
    <form class="dialog-body stack" onSubmit=${onSubmit(start)}>
      <${SearchField} label="Search people" autofocus value=${query} onValue=${setQuery} />
      <fieldset class="choices"><legend>Choose at least two people</legend>${shown.map(renderPerson)}</fieldset>
      <${ErrorMessage} text=${error} />
      <${DialogActions} onCancel=${onClose} type="submit" disabled=${chosen.length < 2 || isBusy}>Start<//>
    </form>
  <//>`;
}
