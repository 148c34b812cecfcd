/** Small parts that the others are made of. */

import { Component, html } from "./preact.js";
import { plain, withLinks } from "./words.js";

/** Drawn again only when one of its properties is another thing than before. */
export class Pure extends Component {
  shouldComponentUpdate(next, state) {
    const differ = (a, b) => Object.keys(b).some((name) => a[name] !== b[name]);
    return differ(this.props, next) || differ(this.state, state);
  }
}

export const button = (text, onClick, name = "link") =>
  html`<button type="button" class=${name} onClick=${onClick}>${text}</button>`;

/** What somebody wrote. Nothing is ever fetched for a link before it is clicked. */
export const written = (text) =>
  withLinks(plain(text)).map((part) =>
    part.href
      ? html`<a href=${part.href} target="_blank" rel="noreferrer">${part.href}</a>`
      : part,
  );

/** A window above the page: Esc, or a click beside it, closes it. */
export class Dialog extends Component {
  componentDidMount() {
    this.base.showModal();
  }

  /** Closed before it goes, it gives the focus back to what had it. */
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
