// The editor, CodeMirror. `cargo x site` bundles this file with the packages that it imports.

import { indentWithTab, isolateHistory } from "@codemirror/commands";
import { javascript } from "@codemirror/lang-javascript";
import { syntaxHighlighting } from "@codemirror/language";
import { EditorState, Transaction } from "@codemirror/state";
import { EditorView, keymap } from "@codemirror/view";
import { classHighlighter } from "@lezer/highlight";
import { basicSetup } from "codemirror";

export class Editor {
  #view;
  #extensions;

  /**
   * @param {Element} parent
   * @param {() => void} onEdit Called after each edit of the learner.
   */
  constructor(parent, onEdit) {
    this.#view = new EditorView({ parent });
    this.#extensions = [
      // The page handles the first two keys.
      keymap.of([
        { key: "Ctrl-Enter", run: () => true },
        { key: "Meta-Enter", run: () => true },
        indentWithTab,
      ]),
      basicSetup,
      javascript(),
      EditorView.lineWrapping,
      syntaxHighlighting(classHighlighter),
      EditorView.contentAttributes.of({ "aria-label": "Your solution", "aria-describedby": "keys" }),
      EditorView.updateListener.of(({ transactions }) => {
        if (transactions.some((one) => one.docChanged && !one.annotation(Transaction.remote))) onEdit();
      }),
    ];
  }

  get text() {
    return this.#view.state.doc.toString();
  }

  /**
   * Shows another file. Undo doesn't lead back to the one before.
   * @param {string} doc
   */
  open(doc) {
    this.#view.setState(EditorState.create({ doc, extensions: this.#extensions }));
  }

  /**
   * Replaces the text in a step that can be undone.
   * @param {string} insert
   */
  replace(insert) {
    const annotations = [Transaction.remote.of(true), isolateHistory.of("full")];
    this.#view.dispatch({ changes: { from: 0, to: this.#view.state.doc.length, insert }, annotations });
  }

  /** @param {number} line */
  goTo(line) {
    const { doc } = this.#view.state;
    const { from } = doc.line(Math.max(1, Math.min(line, doc.lines)));
    this.#view.dispatch({ selection: { anchor: from }, scrollIntoView: true });
    this.#view.focus();
  }
}
