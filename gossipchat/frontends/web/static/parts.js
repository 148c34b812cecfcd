/**
 * Shared UI components.
 */

import { Component, html } from "./preact.js";
import { plain } from "./words.js";

/** A component that renders again only when a prop or state value changes identity. */
export class Pure extends Component {
  shouldComponentUpdate(next, state) {
    const differ = (a, b) => Object.keys(b).some((name) => a[name] !== b[name]);
    return differ(this.props, next) || differ(this.state, state);
  }
}

export const button = (text, onClick, name = "link") =>
  html`<button type="button" class=${name} onClick=${onClick}>${text}</button>`;

/** Base class for dialogs that send requests and display their errors. */
export class RequestDialog extends Component {
  async request(command, fields) {
    this.setState({ errorText: null });
    const showError = ({ message }) => this.setState({ errorText: message });
    return this.props.app.connection.request(command, fields).catch(showError);
  }

  get errorNotice() {
    const { errorText } = this.state;
    return errorText && html`<p class="problem" role="alert">${plain(errorText)}</p>`;
  }
}

/** A modal dialog that closes on Esc or on a click outside it. */
export class Dialog extends Component {
  componentDidMount() {
    this.base.showModal();
  }

  /** Close the dialog before removal so that the browser restores the previous focus. */
  componentWillUnmount() {
    this.isGone = true;
    this.base.close();
    // Chromium restores the focus without the caret, and would then ignore typing.
    const focused = document.activeElement;
    focused?.blur();
    focused?.focus();
  }

  render({ app, label, name, children }) {
    const close = () => this.isGone || app.set({ dialog: null });
    const clicked = ({ target, x, y }) => {
      const { left, right, top, bottom } = this.base.getBoundingClientRect();
      if (target === this.base && (x < left || x > right || y < top || y > bottom)) close();
    };
    return html`<dialog
      class=${name}
      aria-label=${label}
      onClose=${close}
      onClick=${clicked}
    >
      ${children}
    </dialog>`;
  }
}
