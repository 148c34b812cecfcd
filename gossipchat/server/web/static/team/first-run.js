/** The pages that stand in for the chat: the welcome page, and those for people without access. */

import { storedEntries } from "../conversation/outbox.js";
import { leaveTeam, openLazyDialog, Welcome } from "../lazy.js";
import { devices, hasMembers } from "../network/state.js";
import { load, store } from "../state/storage.js";
import { runsNode, team, teamName } from "../state/team.js";
import { Button } from "../ui/button.js";
import { Logo } from "../ui/icons.js";
import { TextField } from "../ui/text-field.js";
import { TextList } from "../ui/text-list.js";
import { computed, html, signal, useState } from "../vendor/preact.js";

const SKIPPED_KEY = "welcome skipped";

/** Whether the user has chosen to chat without a team, or null if they have not said in this tab. */
const isWelcomeSkipped = signal(/** @type {boolean | null} */ (null));

const isReadingAfterRemoval = signal(false);

/** Whether the node can create or join a team. A node that another one has joined cannot. */
export const isAlone = computed(() => team.value?.mode === "alone" && devices.value.length <= 1);

const page = computed(() => {
  if (!team.value) return "loading";
  if (team.value.is_removed && !isReadingAfterRemoval.value) return "removed";
  const isSkipped = isWelcomeSkipped.value ?? load(SKIPPED_KEY);
  if (!isAlone.value || !runsNode.value || isSkipped) return "chat";
  return hasMembers.value ? "welcome" : "loading";
});

/**
 * Render the chat, unless the user has to set up or leave a team first.
 *
 * @param {{children?: unknown}} props
 */
export function FirstRunGate({ children }) {
  if (page.value === "welcome") return html`<${Welcome} />`;
  if (page.value === "removed") return html`<${RemovedPage} />`;
  return page.value === "chat" ? children : null;
}

export function showWelcome() {
  store(SKIPPED_KEY, null);
  isWelcomeSkipped.value = false;
}

export function skipWelcome() {
  store(SKIPPED_KEY, true);
  isWelcomeSkipped.value = true;
}

/** @param {{refusal: string}} props */
export function SignInPage({ refusal }) {
  if (refusal === "too_many_tabs") {
    return html`<${Notice} title="Too many open tabs"><p>Close one and reload this page.</p><//>`;
  }
  if (refusal === "removed") {
    return html`<${Notice} title="You have been removed from the team">
      <p>You can no longer read or send messages here. If an admin adds you again, use their new link or code.</p>
      <${CodeForm} />
    <//>`;
  }
  const title = {
    invalid_link: "This link or code didn’t work",
    signed_out: "You have been signed out",
  }[refusal];
  // If the server has been replaced, signing in again will not bring these back.
  const unsent = storedEntries().map(({ text }) => text);
  return html`<${Notice} title=${title ?? "Sign in to gossipchat"}>
    ${refusal === "invalid_link" && html`<p>It is mistyped, has expired or has already been used.</p>`}
    <${TextList} title="Copy these unsent messages first" texts=${unsent} />
    <${CodeForm} />
    <p>
      On a phone, get a code under <b>People → Sign in on a phone</b> where you are signed in. If you
      use only a browser, ask an admin for a new link.
    </p>
    <p>
      On the computer that runs gossipchat, run <code>gossipchat web</code> to sign in there,
      or <code>gossipchat web --link</code> to get a link for this browser.
    </p>
  <//>`;
}

/** An installed app cannot open a link on iOS, and does not share Safari's session. */
function CodeForm() {
  const [text, setText] = useState("");

  /** @param {Event} event */
  function signIn(event) {
    event.preventDefault();
    // A new fragment reloads the page, as if the link had been opened.
    location.hash = text.slice(text.lastIndexOf("#") + 1).replace(/[^a-z0-9]/gi, "") || "-";
  }

  return html`<form class="stack" onSubmit=${signIn}>
    <${TextField} label="Sign-in code or link" value=${text} onValue=${setText} required autocapitalize="none" autocorrect="off" spellcheck=${false} />
    <${Button} type="submit" variant="primary">Sign in<//>
  </form>`;
}

function RemovedPage() {
  const read = () => {
    isReadingAfterRemoval.value = true;
  };
  const ownerActions = html`
    <${Button} onClick=${leaveTeam}>Leave team<//>
    <${Button} variant="primary" onClick=${() => openLazyDialog("JoinDialog")}>Enter an invite code<//>
  `;
  return html`<${Notice} title=${html`This device was removed from <bdi>${teamName.value}</bdi>`}>
    <p>It can no longer send or receive messages. You’ll need a new invite to rejoin.</p>
    <div class="row wrap">
      <${Button} onClick=${read}>Read earlier messages<//>${runsNode.value && ownerActions}
    </div>
  <//>`;
}

/** @param {{title: unknown, children?: unknown}} props */
function Notice({ title, children }) {
  return html`<div class="welcome notice-page">
    <main>
      <${Wordmark} />
      <div class="welcome-form stack"><h1>${title}</h1>${children}</div>
    </main>
  </div>`;
}

export function Wordmark() {
  return html`<div class="row wordmark"><${Logo} />gossipchat</div>`;
}
