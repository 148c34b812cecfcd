/** The pages that stand in for the chat: the welcome page, and those for people without access. */

import { request } from "../api/client.js";
import { devices } from "../network/state.js";
import { self } from "../state/people.js";
import { load, store } from "../state/storage.js";
import { Avatar } from "../ui/avatar.js";
import { Button } from "../ui/button.js";
import { openDialog } from "../ui/dialog.js";
import { Logo } from "../ui/icons.js";
import { TextField } from "../ui/text-field.js";
import { computed, html, signal, useState } from "../vendor/preact.js";
import { Choice, Note, useAction, useInitialFocus } from "./controls.js";
import { JoinDialog, JoinForm, Progress } from "./join.js";
import { farewell, leaveTeam } from "./leave.js";
import { suggestNick } from "./names.js";
import { runsNode, team, teamName } from "./state.js";
import { WelcomeArt } from "./welcome-art.js";

/** @typedef {"start" | "create" | "join" | "link"} Step */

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
  return isAlone.value && runsNode.value && !isSkipped ? "welcome" : "chat";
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

/** @param {{refusal: string}} props */
export function SignInPage({ refusal }) {
  if (refusal === "too_many_tabs") {
    return html`<${Notice} title="Too many open tabs"><p>Close one and reload this page.</p><//>`;
  }
  const title = {
    invalid_link: "This link has expired or has already been used",
    signed_out: "You have been signed out",
  }[refusal];
  return html`<${Notice} title=${title ?? "Sign in to gossipchat"}>
    <p>
      On the computer that runs gossipchat, run <code>gossipchat web</code> to sign in there,
      or <code>gossipchat web --link</code> to get a link for this browser.
    </p>
    <p>
      On a phone, scan the code under <b>People → Sign in on a phone</b> on your computer. If you
      have an account on a colleague’s computer, ask them for a new link.
    </p>
  <//>`;
}

function Welcome() {
  const [step, setStep] = useState(/** @type {Step} */ ("start"));
  const back = () => setStep("start");
  const skip = () => {
    store(SKIPPED_KEY, true);
    isWelcomeSkipped.value = true;
  };
  const steps = {
    start: html`<${Start} key=${self.value?.id} onChoose=${setStep} />`,
    create: html`<${CreateTeam} onBack=${back} />`,
    join: html`<h1>Join your team</h1>
      <p class="lead">An admin can create a code for you under <b>People</b>.</p>
      <${JoinForm} action="Join team" cancelLabel="Back" onCancel=${back} />`,
    link: html`<h1>Link this device</h1>
      <p class="lead">
        On your other computer, open <b>People</b> and choose <b>Link another device</b>.
      </p>
      <${JoinForm} action="Link device" cancelLabel="Back" onCancel=${back} />`,
  };
  const alternatives = html`<p>
      Already using gossipchat on another computer?${" "}
      <button type="button" class="link" onClick=${() => setStep("link")}>Link this device</button>
    </p>
    <button type="button" class="skip-welcome" onClick=${skip}>Continue without a team</button>`;
  return html`<div class="welcome">
    <main>
      <${Wordmark} />
      <div class="welcome-form" key=${step}>${steps[step]}</div>
      <div class="welcome-footer dim">${step === "start" && alternatives}</div>
    </main>
    <${WelcomeArt} />
  </div>`;
}

/** @param {{onChoose: (step: Step) => void}} props */
function Start({ onChoose }) {
  const [name, setName] = useState(self.value?.name ?? "");
  const { run, error, clearError } = useAction();
  const container = useInitialFocus();
  const nick = suggestNick(name);

  /** @param {Step} step */
  const choose = (step) =>
    run(async () => {
      if (!nick) {
        container.current?.querySelector("input")?.focus();
        throw new Error("Enter your name first.");
      }
      await request("nick", { nick, name: name.trim() });
      onChoose(step);
    });

  /** @param {KeyboardEvent} event */
  function moveOnAfterEnter(event) {
    if (event.key !== "Enter") return;
    event.preventDefault();
    container.current?.querySelector("button")?.focus();
  }

  /** @param {string} value */
  function changeName(value) {
    setName(value);
    clearError();
  }

  const person = { id: self.value?.id ?? "", nick: nick || "?" };
  const mention = nick && nick !== name.trim() ? `, and mention you as @${nick}` : "";
  return html`<div ref=${container}>
    <h1>Welcome to gossipchat</h1>
    <p class="lead">No account, no password, no server to set up.</p>
    ${farewell && html`<${Note} isWarning>${farewell}<//>`}
    <${TextField}
      class="step"
      label="What’s your name?"
      autocomplete="name"
      prefix=${html`<${Avatar} person=${person} size=${30} />`}
      hint="This is how your team will see you${mention}. You can change it later."
      value=${name}
      onValue=${changeName}
      onKeyDown=${moveOnAfterEnter}
      error=${error}
    />
    <h2 class="step">How would you like to start?</h2>
    <${Choice}
      icon="plus"
      title="Create a team"
      description="Start a new one, then invite people."
      onClick=${() => choose("create")}
    />
    <${Choice}
      icon="ticket"
      title="Join with an invite code"
      description="Paste the code a teammate sent you."
      onClick=${() => choose("join")}
    />
  </div>`;
}

/** @param {{onBack: () => void}} props */
function CreateTeam({ onBack }) {
  const [name, setName] = useState("");
  const [isCreated, setCreated] = useState(false);
  const { onSubmit, error, isBusy } = useAction();
  const form = useInitialFocus();
  const isWorking = isBusy || isCreated;

  // The node restarts next. This page goes away when the new connection reports the team.
  async function create() {
    if (isCreated) return;
    await request("create_team", { name: name.trim() });
    setCreated(true);
  }

  return html`<h1>Create a team</h1>
    <p class="lead">You’ll be its owner. Only people who are invited can join.</p>
    <form ref=${form} class="stack" onSubmit=${onSubmit(create)}>
      <${TextField}
        label="Team name"
        required
        placeholder="For example, Harbor Lab"
        readOnly=${isWorking}
        value=${name}
        onValue=${setName}
        error=${error}
      />
      <${Progress} text=${isWorking ? "Setting up your team…" : null} />
      <div class="dialog-actions">
        <${Button} disabled=${isWorking} onClick=${onBack}>Back<//>
        <${Button} type="submit" variant="primary" aria-disabled=${isWorking}>Create team<//>
      </div>
    </form>`;
}

function RemovedPage() {
  const read = () => {
    isReadingAfterRemoval.value = true;
  };
  const ownerActions = html`
    <${Button} onClick=${leaveTeam}>Leave team<//>
    <${Button} variant="primary" onClick=${() => openDialog(JoinDialog)}>Enter an invite code<//>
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

function Wordmark() {
  return html`<div class="row wordmark"><${Logo} />gossipchat</div>`;
}
