import { render } from "preact";
import { useEffect, useState } from "preact/hooks";
import { problemOf } from "../shared/client";
import "../shared/theme.css";
import "./console.css";
import { resume, type Session } from "./session";
import { SignIn } from "./SignIn";
import { applySavedTheme, Spinner } from "./widgets";
import { Workspace } from "./Workspace";

function App() {
  const [state, setState] = useState<{ session?: Session | null; notice?: string } | null>(null);
  useEffect(() => {
    resume().then(
      (session) => setState({ session }),
      (error) => setState({ notice: problemOf(error).detail }),
    );
  }, []);

  if (!state) {
    return (
      <main class="centered" aria-label="Signing in">
        <Spinner />
      </main>
    );
  }
  const { session, notice } = state;
  if (!session) return <SignIn notice={notice} onSession={(session) => setState({ session })} />;
  const signOut = (notice?: string) => {
    session.end();
    setState({ notice });
  };
  return <Workspace session={session} onSignOut={signOut} />;
}

applySavedTheme();
render(<App />, document.getElementById("app")!);
