// The button and the dialog with which an administrator saves a query as an endpoint.
import { useEffect, useRef, useState } from "preact/hooks";
import type { Requests } from "./Outcome";
import { fieldsOf } from "./parameters";
import "./save-endpoint.css";
import { Spinner } from "./widgets";

interface Endpoint {
  name: string;
  parameters: { name: string; type: string; default: string[] | null }[];
}

/** `statement` returns the SQL to save. It is called when the dialog opens. */
export function SaveEndpoint({ statement, ...requests }: Requests & { statement(): string }) {
  const [sql, setSql] = useState<string | null>(null);
  return (
    <>
      <button type="button" class="button" onClick={() => setSql(statement())}>
        Save as endpoint
      </button>
      {sql !== null && <Dialog {...requests} sql={sql} onClose={() => setSql(null)} />}
    </>
  );
}

function Dialog({ client, report, sql, onClose }: Requests & { sql: string; onClose(): void }) {
  const dialog = useRef<HTMLDialogElement>(null);
  const [saved, setSaved] = useState<Endpoint | null>(null);
  const [error, setError] = useState("");
  const [isBusy, setBusy] = useState(false);
  const names = fieldsOf({ sql, fields: [] }).map(({ name }) => name);
  useEffect(() => dialog.current!.showModal(), []);

  async function submit(event: Event) {
    event.preventDefault();
    if (isBusy) return;
    const form = new FormData(event.currentTarget as HTMLFormElement);
    const field = (name: string) => String(form.get(name));
    const parameters = names.map((name) => {
      const value = field(`default.${name}`);
      const values = value === "NULL" ? [] : value ? [value] : null;
      return { name, type: field(`type.${name}`).trim(), default: values };
    });
    const [name, description] = [field("name").trim(), field("description")];
    const body = { name, description, sql, parameters, replace: form.has("replace") };
    setBusy(true);
    setError("");
    try {
      setSaved(await (await client.request("v1/endpoints", { body })).json());
    } catch (error) {
      setError(report(error).detail);
    }
    setBusy(false);
  }

  return (
    <dialog class="save-endpoint" aria-label="Save as endpoint" ref={dialog} onClose={onClose}>
      <form class="fields" onSubmit={submit}>
        <h2>{saved ? `Saved ${saved.name}` : "Save as endpoint"}</h2>
        {saved ? <Usage endpoint={saved} /> : <Definition sql={sql} names={names} />}
        {error && (
          <p class="notice danger" role="alert">
            {error}
          </p>
        )}
        <footer>
          <button type="button" class="button" onClick={() => dialog.current!.close()}>
            {saved ? "Close" : "Cancel"}
          </button>
          {!saved && (
            <button class="button primary" aria-disabled={isBusy}>
              {isBusy && <Spinner />}
              Save
            </button>
          )}
        </footer>
      </form>
    </dialog>
  );
}

function Definition({ sql, names }: { sql: string; names: string[] }) {
  return (
    <>
      <label>
        Name
        <input name="name" autocomplete="off" placeholder="by_region" required />
      </label>
      <label>
        Description
        <input name="description" autocomplete="off" placeholder="For OpenAPI and MCP clients" />
      </label>
      <pre>{sql}</pre>
      {names.map((name) => (
        <div class="pair" key={name}>
          <label>
            Type of ${name}
            <input name={`type.${name}`} autocomplete="off" placeholder="Inferred" />
          </label>
          <label>
            Default of ${name}
            <input name={`default.${name}`} autocomplete="off" placeholder="Required" />
          </label>
        </div>
      ))}
      <p>
        Each <code>$name</code> in the query is a parameter. The default <code>NULL</code> makes it
        optional.
      </p>
      <label class="check">
        <input name="replace" type="checkbox" />
        Replace an endpoint of the same name
      </label>
    </>
  );
}

function Usage({ endpoint: { name, parameters } }: { endpoint: Endpoint }) {
  const query = parameters.filter((one) => !one.default).map((one) => `${one.name}=...`);
  const url = new URL(`v1/endpoints/${name}`, document.baseURI);
  url.search = query.join("&");
  const types = parameters.map((one) => `\n  ${one.name}: ${one.type}`);
  return (
    <>
      <pre role="status">{`GET ${url}${types.join("")}`}</pre>
      <p>The roles admin and reader can call it now. An operator can grant it to another role:</p>
      <pre>accel-dask role grant TENANT.ROLE --endpoint {name}</pre>
    </>
  );
}
