/**
 * Shared UI components.
 */

import { Component, html } from "./preact.js";
import { plain, withLinks } from "./words.js";

/** A component that renders again only when a prop or state value changes identity. */
export class Pure extends Component {
  shouldComponentUpdate(next, state) {
    const differ = (a, b) => Object.keys(b).some((name) => a[name] !== b[name]);
    return differ(this.props, next) || differ(this.state, state);
  }
}

export const button = (text, onClick, name = "link") =>
  html`<button type="button" class=${name} onClick=${onClick}>${text}</button>`;

/** Render user text with clickable links. Links are never prefetched. */
export const richText = (text) =>
  withLinks(plain(text)).map((part) =>
    part.href
      ? html`<a href=${part.href} target="_blank" rel="noreferrer">${part.href}</a>`
      : part,
  );

/** A modal dialog that closes on Esc or on a click outside it. */
export class Dialog extends Component {
  componentDidMount() {
    this.base.showModal();
  }

  /** Close the dialog before removal so that the browser restores the previous focus. */
  componentWillUnmount() {
    this.isGone = true;
    this.base.close();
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
