/** The client's part in slash commands. The node has the table of commands and runs them. */

import { list } from "../api/client.js";
import { openHelp, openPeople, openPins } from "../lazy.js";
import { rememberConversation } from "../state/conversations.js";
import {
  currentConversation,
  openNetworkPanel,
  showConversation,
  showMentions,
  showThreads,
} from "../state/navigation.js";
import { signal } from "../vendor/preact.js";
import { draftOf } from "./draft.js";
import { currentComposer } from "./focus.js";
import { showMessage } from "./messages.js";
import { openSearch } from "./search.js";

/** @import { CommandInfo, InputResult } from "../api/schema.js" */
/** @import { Draft } from "./draft.js" */

/** The commands that work in the web UI. */
export const commands = signal(/** @type {CommandInfo[]} */ ([]));

/** The names and aliases of all commands, including those that need a terminal. */
let commandNames = new Set();

/** @type {Record<string, (argument: string, draft: Draft) => void>} */
const CLIENT_ACTIONS = {
  help: () => openHelp(commands.value),
  search: (argument) => openSearch(argument),
  choose: () => openSearch(),
  cluster: () => openNetworkPanel(),
  people: () => openPeople(),
  mentions: () => showMentions(),
  threads: () => showThreads(),
  pins: () => currentConversation.value && openPins(currentConversation.value),
  upload: chooseFiles,
};

/**
 * A page cannot open a file by its path, so `/upload` shows the browser's file picker instead.
 *
 * @type {Record<string, string>}
 */
const WEB_USAGE = { upload: "[CAPTION]" };

export async function loadCommands() {
  const all = await list("commands");
  commandNames = new Set(all.flatMap(({ name, aliases }) => [name, ...aliases]));
  commands.value = all
    .filter(({ action }) => !action || action in CLIENT_ACTIONS)
    .map((command) => ({ ...command, usage: WEB_USAGE[command.action ?? ""] ?? command.usage }));
}

/**
 * Return whether text that is typed beside a file is a command to run, rather than its caption.
 *
 * @param {string} text
 */
export function runsCommand(text) {
  const name = text.trimStart().split(/\s/, 1)[0].toLowerCase();
  return name !== "/say" && commandNames.has(name);
}

/**
 * @param {InputResult} result
 * @param {Draft} draft The draft of the conversation in which the command was typed.
 */
export function applyInputResult(result, draft) {
  const { switch_to: target, message, action, argument = "", lines } = result;
  if (target) {
    rememberConversation(target);
    if (message) showMessage(message);
    else showConversation(target.id);
  }
  const { notice } = target ? draftOf(target.id) : draft;
  if (action && action in CLIENT_ACTIONS) CLIENT_ACTIONS[action](argument, draft);
  else if (action)
    notice.value = { text: "That command isn’t available in the web UI.", isError: true };
  else if (lines) notice.value = { text: lines.join("\n"), isError: false };
}

/**
 * @param {string} caption
 * @param {Draft} draft
 */
function chooseFiles(caption, draft) {
  // The user may have typed more while the node was handling the command.
  if (caption) draft.setText(`${caption} ${draft.text.value}`.trimEnd());
  try {
    const picker = currentComposer()?.querySelector("[type=file]");
    /** @type {HTMLInputElement} */ (picker).showPicker();
  } catch {
    // Browsers show the picker only right after a key press, and the command may have been queued.
    draft.notice.value = { text: "Select the paper clip to choose a file.", isError: false };
  }
}
