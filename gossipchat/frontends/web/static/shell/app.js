/** The layout of the whole page. */

import { refusal } from "../api/client.js";
import * as slots from "../slots.js";
import { currentConversation, isNetworkPanelOpen } from "../state/navigation.js";
import { Button } from "../ui/button.js";
import { DialogHost } from "../ui/dialog.js";
import { Logo } from "../ui/icons.js";
import { Menu } from "../ui/menu.js";
import { ToastHost } from "../ui/toast.js";
import { html } from "../vendor/preact.js";

export function App() {
  if (refusal.value) return html`<${slots.SignInPage} refusal=${refusal.value} />`;
  const conversation = currentConversation.value;
  if (!conversation) return null;
  return html`<${slots.FirstRunGate}>
      <div class="app">
        <nav class="sidebar">
          <div class="row"><${Logo} /><${slots.TeamMenu} /></div>
          <${Button} onClick=${slots.openPeople}>People<//>
          <${Menu} label="Profile menu"><${slots.ProfileMenuItems} /><//>
        </nav>
        <main class="sheet grow">
          <header class="sheet-header">
            <h1 class="grow">${conversation.name}</h1>
            <${slots.RoomMembersButton} conversation=${conversation} /><${slots.StatusPill} />
          </header>
          <${slots.TeamBanners} /><${slots.ConversationBanners} conversation=${conversation} />
        </main>
        ${isNetworkPanelOpen.value && html`<${slots.NetworkPanel} />`}
      </div>
    <//>
    <${DialogHost} /><${ToastHost} />`;
}
