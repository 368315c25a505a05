// The SQL editor.
import * as completion from "@codemirror/autocomplete";
import { defaultKeymap, history, historyKeymap } from "@codemirror/commands";
import { bracketMatching, syntaxHighlighting } from "@codemirror/language";
import { Compartment, StateEffect, StateField } from "@codemirror/state";
import { Decoration, EditorView, keymap, lineNumbers, placeholder } from "@codemirror/view";
import { classHighlighter } from "@lezer/highlight";
import type { Dataset, Position } from "../shared/types";
import { language } from "./language";

/** A statement, and its offset in the editor's text. */
export interface Excerpt {
  sql: string;
  from: number;
}

const ERROR_MARK = Decoration.mark({ class: "sql-error" });
const setError = StateEffect.define<{ from: number; to: number } | null>();
const errorField = StateField.define({
  create: () => Decoration.none,
  update(marks, { effects, docChanged }) {
    for (const effect of effects) {
      if (!effect.is(setError)) continue;
      return Decoration.set(effect.value ? ERROR_MARK.range(effect.value.from, effect.value.to) : []);
    }
    return docChanged ? Decoration.none : marks;
  },
  provide: (field) => EditorView.decorations.from(field),
});

/** Convert a position in code points to a non-empty range of UTF-16 offsets in `sql`. */
function rangeOf(sql: string, { line, column, length }: Position): [number, number] {
  const points = [...sql];
  const lineStart = sql.split("\n", line - 1).reduce((sum, text) => sum + [...text].length + 1, 0);
  // An error at the end of the input marks the last visible character.
  const first = Math.min(lineStart + column - 1, [...sql.trimEnd()].length - 1);
  const offset = (count: number) => points.slice(0, count).join("").length;
  return [offset(first), offset(first + Math.max(length, 1))];
}

/**
 * Apply text that is typed over a selection. Chrome would otherwise copy the selection's colors to
 * a `style` attribute, which the Content Security Policy forbids.
 */
function typeOverSelection({ inputType, data }: InputEvent, view: EditorView): boolean {
  const { state } = view;
  if (inputType !== "insertText" || !data || state.selection.main.empty) return false;
  view.dispatch(
    completion.insertBracket(state, data) ??
      state.update(state.replaceSelection(data), { userEvent: "input.type", scrollIntoView: true }),
  );
  return true;
}

export class Editor {
  private readonly view: EditorView;
  private readonly language = new Compartment();

  constructor(parent: Element, text: string, onRun: () => void, onChange: (text: string) => void) {
    const run = () => {
      completion.closeCompletion(this.view);
      onRun();
      return true;
    };
    const nonce = document.querySelector<HTMLMetaElement>("meta[name=style-nonce]")!.content;
    const extensions = [
      EditorView.cspNonce.of(nonce),
      EditorView.contentAttributes.of({ "aria-label": "SQL editor" }),
      EditorView.domEventHandlers({ beforeinput: typeOverSelection }),
      EditorView.lineWrapping,
      EditorView.updateListener.of(({ docChanged, state }) => {
        if (docChanged) onChange(state.doc.toString());
      }),
      // Tab does not indent, so that it can move the focus out of the editor.
      keymap.of([
        { key: "Mod-Enter", run },
        { key: "Ctrl-Enter", run },
        { key: "Tab", run: completion.acceptCompletion },
        ...completion.closeBracketsKeymap,
        ...defaultKeymap,
        ...historyKeymap,
      ]),
      this.language.of(language([])),
      completion.autocompletion({ icons: false }),
      completion.closeBrackets(),
      bracketMatching(),
      history(),
      lineNumbers(),
      placeholder("Write a query in DuckDB's SQL"),
      syntaxHighlighting(classHighlighter),
      errorField,
    ];
    this.view = new EditorView({ parent, doc: text, extensions });
    this.view.dispatch({ selection: { anchor: this.view.state.doc.length } });
  }

  /** Return the selected text, or else the whole text. */
  statement(): Excerpt {
    const { state } = this.view;
    const { from, to, empty } = state.selection.main;
    return empty ? { sql: state.doc.toString(), from: 0 } : { sql: state.sliceDoc(from, to), from };
  }

  text(): string {
    return this.view.state.doc.toString();
  }

  insert(text: string): void {
    this.view.dispatch(this.view.state.replaceSelection(text));
  }

  setDatasets(datasets: Dataset[]): void {
    this.view.dispatch({ effects: this.language.reconfigure(language(datasets)) });
  }

  /** Underline `position` in a statement, unless the user has edited the statement since. */
  markError({ sql, from }: Excerpt, position: Position): void {
    if (this.view.state.sliceDoc(from, from + sql.length) !== sql) return;
    const [start, end] = rangeOf(sql, position);
    const mark = setError.of({ from: from + start, to: from + end });
    this.view.dispatch({ effects: [mark, EditorView.scrollIntoView(from + start)] });
  }

  /** Return the line and column in the editor of a position in a statement that is still there. */
  locate({ from }: Excerpt, { line, column }: Position): string {
    const { doc } = this.view.state;
    const start = doc.lineAt(Math.min(from, doc.length));
    const indent = line === 1 ? [...start.text.slice(0, from - start.from)].length : 0;
    return `Line ${start.number + line - 1}, column ${indent + column}`;
  }

  clearError(): void {
    this.view.dispatch({ effects: setError.of(null) });
  }

  focus(): void {
    this.view.focus();
  }

  destroy(): void {
    this.view.destroy();
  }
}
