import { useState } from "preact/hooks";
import { problemOf } from "../shared/client";
import { type Session, signInWithToken, startSingleSignOn, suggestedProvider } from "./session";
import { Brand, Choice, Spinner, ThemeButton } from "./widgets";

const METHODS = ["Token", "Single sign-on"] as const;

export function SignIn(props: { notice?: string; onSession(session: Session): void }) {
  const [suggested] = useState(suggestedProvider);
  const [method, setMethod] = useState(METHODS[suggested ? 1 : 0]);
  const [error, setError] = useState(props.notice);
  const [isBusy, setBusy] = useState(false);

  async function submit(event: Event) {
    event.preventDefault();
    if (isBusy) return;
    const form = new FormData(event.currentTarget as HTMLFormElement);
    const field = (name: string) => String(form.get(name)).trim();
    setBusy(true);
    setError(undefined);
    try {
      if (method === "Token") return props.onSession(await signInWithToken(field("token")));
      const client_id = field("client_id");
      const audience = suggested?.client_id === client_id ? suggested.audience : client_id;
      await startSingleSignOn({ issuer: field("issuer"), client_id, audience });
    } catch (error) {
      setError(problemOf(error).detail);
    }
    setBusy(false);
  }

  return (
    <main class="centered">
      <form class="sign-in" onSubmit={submit}>
        <header>
          <Brand />
          <ThemeButton />
        </header>
        <h2>Sign in to the console</h2>
        <Choice label="Sign-in method" options={METHODS} value={method} onChange={setMethod} />
        {method === "Token" ? (
          <div class="fields" key="token">
            <label>
              Access token
              <input name="token" type="password" autocomplete="off" required />
            </label>
            <p>
              Use the token that <code>accel-dask user create</code> printed. The console stores
              the token only in this tab.
            </p>
          </div>
        ) : (
          <div class="fields" key="provider">
            <label>
              Issuer URL
              <input
                name="issuer"
                type="url"
                placeholder="https://login.example.com"
                defaultValue={suggested?.issuer}
                required
              />
            </label>
            <label>
              Client ID
              <input name="client_id" type="text" defaultValue={suggested?.client_id} required />
            </label>
            {!suggested && <p>A sign-in link from your operator fills in these fields.</p>}
          </div>
        )}
        {error && (
          <p class="notice danger" role="alert">
            {error}
          </p>
        )}
        <button class="button primary" aria-disabled={isBusy}>
          {isBusy && <Spinner />}
          {method === "Token" ? "Sign in" : "Continue to the provider"}
        </button>
        <a href="third-party-notices.txt">Third-party licenses</a>
      </form>
    </main>
  );
}
