/** The layout of the whole page. */

import { connectionState, greeting, refusal } from "../api/client.js";
import { DropTarget } from "../conversation/files/sending.js";
import { offerComposer } from "../conversation/focus.js";
import { recordInput } from "../conversation/input.js";
import { NetworkPanel, openPeople } from "../lazy.js";
import { isCurrent } from "../network/state.js";
import {
  currentConversation,
  currentScreen,
  currentThread,
  isConversationSelected,
  isNetworkPanelOpen,
  isPhone,
  openNetworkPanel,
  showConversationList,
  showMentions,
  sideThread,
  timelineKey,
} from "../state/navigation.js";
import { FirstRunGate, SignInPage } from "../team/first-run.js";
import { DialogHost } from "../ui/dialog.js";
import { safeName } from "../ui/format.js";
import { Icon } from "../ui/icons.js";
import { ToastHost } from "../ui/toast.js";
import { html, useLayoutEffect, useSignalEffect } from "../vendor/preact.js";
import { ProblemBanners } from "./banners.js";
import { ConversationView, ThreadPanel } from "./conversation-view.js";
import { MentionsView } from "./mentions.js";
import { PartitionView } from "./partition.js";
import { unreadForUser } from "./sections.js";
import { handleShortcut } from "./shortcuts.js";
import { MentionBadge, Sidebar } from "./sidebar.js";
import { ThreadsView } from "./threads.js";
import { Unreachable } from "./unreachable.js";

/** @import { IconName } from "../ui/icons.js" */

export function App() {
  if (refusal.value) return html`<${SignInPage} refusal=${refusal.value} />`;
  if (!greeting.value && connectionState.value === "lost") return html`<${Unreachable} />`;
  return html`<${FirstRunGate}>${currentConversation.value && html`<${Chat} />`}<//>
    <${DialogHost} banner=${isPhone.value && html`<${ProblemBanners} />`} onFocusLost=${offerComposer} /><${ToastHost} />`;
}

function Chat() {
  const conversation = currentConversation.value;
  const beside = sideThread.value;
  const thread = beside ? null : currentThread.value;
  const screen = isNetworkPanelOpen.value ? "network" : currentScreen.value;

  useSignalEffect(updateTitle);
  useLayoutEffect(() => {
    const listening = new AbortController();
    addEventListener("keydown", handleShortcut, { signal: listening.signal });
    return () => {
      listening.abort();
      document.title = "gossipchat";
    };
  }, []);

  return html`<div class="app" data-screen=${screen}>
    <${Sidebar} />
    <main class="sheet grow" ...${beside && selectOnUse(null)}>
      ${currentScreen.value === "mentions" && html`<${MentionsView} />`}
      ${currentScreen.value === "threads" && html`<${ThreadsView} />`}
      ${currentScreen.value === "partition" && html`<${PartitionView} banner=${html`<${ProblemBanners} />`} />`}
      ${isConversationSelected.value && html`<${ConversationView} key=${timelineKey(conversation?.id ?? "", thread)} conversation=${conversation} thread=${thread} />`}
    </main>
    ${
      beside &&
      html`<aside key=${beside} class="sheet side-panel thread-panel" aria-label="Thread" ...${selectOnUse(beside)}>
      <${ThreadPanel} key=${conversation?.id} conversation=${conversation} thread=${beside} />
    </aside>`
    }
    ${isNetworkPanelOpen.value && html`<${NetworkPanel} banner=${isPhone.value && !isCurrent.value && html`<${ProblemBanners} />`} />`}
    <${TabBar} screen=${screen} />
    <${DropTarget} />
  </div>`;
}

/**
 * Return the handlers that direct shortcuts and files to the column that was used last.
 *
 * @param {string | null} thread
 */
function selectOnUse(thread) {
  const select = () => {
    if (sideThread.value) currentThread.value = thread;
  };
  return { onFocusIn: select, onPointerDown: select, onKeyDown: select, onDragEnter: select };
}

/** @param {{screen: string}} props */
function TabBar({ screen }) {
  /** @type {(name: string, icon: IconName, label: string, onSelect: () => void) => unknown} */
  const tab = (
    name,
    icon,
    label,
    onSelect,
  ) => html`<button type="button" aria-current=${name === screen} onClick=${() => onSelect()}>
    <span class="tab-icon"><${Icon} name=${icon} />${name === "list" && html`<${MentionBadge} />`}</span>${label}
  </button>`;
  return html`<nav class="tab-bar phone-only" aria-label="Sections">
    ${tab("list", "chat", "Chats", showConversationList)}${tab("mentions", "at", "Mentions", showMentions)}
    ${tab("people", "people", "People", openPeople)}${tab("network", "network", "Network", openNetworkPanel)}
  </nav>`;
}

function updateTitle() {
  const mentions = unreadForUser.value;
  const name = safeName(currentConversation.value?.name ?? "");
  document.title = `${mentions > 0 ? `(${mentions}) ` : ""}${name} · gossipchat`;
}

// A phone's back gesture is input, although the page gets no other event for it.
addEventListener("popstate", () => recordInput());
