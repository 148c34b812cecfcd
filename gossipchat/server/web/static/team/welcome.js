/** The welcome page, where the user enters their name and creates or joins a team. */

import { request } from "../api/client.js";
import { self } from "../state/people.js";
import { Avatar } from "../ui/avatar.js";
import { Button } from "../ui/button.js";
import { Choice, Note, useAction, useInitialFocus } from "../ui/controls.js";
import { TextField } from "../ui/text-field.js";
import { html, useState } from "../vendor/preact.js";
import { skipWelcome, Wordmark } from "./first-run.js";
import { JoinForm, Progress } from "./join.js";
import { farewell } from "./leave.js";
import { suggestNick } from "./names.js";
import { WelcomeArt } from "./welcome-art.js";

/** @typedef {"start" | "create" | "join" | "link"} Step */

export function Welcome() {
  const [step, setStep] = useState(/** @type {Step} */ ("start"));
  // These outlast a step, so that Back loses nothing.
  const [code, setCode] = useState("");
  const [typedName, setName] = useState(/** @type {string | null} */ (null));
  const name = typedName ?? self.value?.name ?? "";
  const back = () => setStep("start");
  const joining = {
    code,
    onCode: setCode,
    name,
    onName: setName,
    cancelLabel: "Back",
    onCancel: back,
  };
  const steps = {
    start: html`<${Start} name=${name} onName=${setName} onChoose=${setStep} />`,
    create: html`<${CreateTeam} onBack=${back} />`,
    join: html`<h1>Join your team</h1>
      <p class="lead">An admin can create a code for you under <b>People</b>.</p>
      <${JoinForm} ...${joining} />`,
    link: html`<h1>Link this device</h1>
      <p class="lead">
        On your other computer, open <b>People</b> and choose <b>Link another device</b>.
      </p>
      <${JoinForm} ...${joining} expectsDevice />`,
  };
  const alternatives = html`<p>
      Already using gossipchat on another computer?${" "}
      <button type="button" class="link" onClick=${() => setStep("link")}>Link this device</button>
    </p>
    <button type="button" class="skip-welcome" onClick=${skipWelcome}>Continue without a team</button>`;
  return html`<div class="welcome">
    <main>
      <${Wordmark} />
      <div class="welcome-form" key=${step}>${steps[step]}</div>
      <div class="welcome-footer dim">${step === "start" && alternatives}</div>
    </main>
    <${WelcomeArt} />
  </div>`;
}

/** @param {{name: string, onName: (name: string) => void, onChoose: (step: Step) => void}} props */
function Start({ name, onName, onChoose }) {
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
    onName(value);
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
      <${Note}>
        You don’t need a server while everyone is on the same network. Add one when someone works
        elsewhere, or wants to use a phone while their computer is off.
      <//>
      <${Progress} text=${isWorking ? "Setting up your team…" : null} />
      <div class="dialog-actions">
        <${Button} disabled=${isWorking} onClick=${onBack}>Back<//>
        <${Button} type="submit" variant="primary" aria-disabled=${isWorking}>Create team<//>
      </div>
    </form>`;
}
