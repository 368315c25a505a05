// An example of a customer-facing dashboard. docs/how-to/embed-dashboards.md explains the design.
import { render } from "preact";
import { useState } from "preact/hooks";
import { problemOf } from "../shared/client";
import "../shared/theme.css";
import "../shared/dashboard/dashboard.css";
import { addNextDay, type Config, loadConfig } from "./backend";
import { Dashboard, Failure } from "./Dashboard";
import { formatDay } from "./dimensions";
import "./style.css";

function App({ config }: { config: Config }) {
  const [carrier, setCarrier] = useState("UA");
  return (
    <>
      <header class="top">
        <span class="brand">
          <svg viewBox="0 0 24 24" aria-hidden="true"><path d="M2 11 22 3l-6 18-4.5-6.5L18 7l-9 6z" /></svg>
          Skyways
        </span>
        <label>
          Demo sign-in
          <select value={carrier} onChange={(event) => setCarrier(event.currentTarget.value)}>
            {Object.entries(config.airlines).map(([code, name]) => <option value={code}>{name}</option>)}
          </select>
        </label>
        <span class="note">This list stands in for your login. Each token can read only one airline.</span>
        <NextDay />
      </header>
      {/* The key discards all state of the previous airline. */}
      <Dashboard key={carrier} config={config} carrier={carrier} />
    </>
  );
}

/** A button that simulates a data pipeline. The dashboard learns of the new data from the gateway. */
function NextDay() {
  const [message, setMessage] = useState("");
  const [isBusy, setBusy] = useState(false);
  async function add() {
    if (isBusy) return;
    setBusy(true);
    setMessage("Writing to Iceberg…");
    try {
      setMessage(`Published ${formatDay((await addNextDay()).day)} (simulated)`);
    } catch (error) {
      setMessage(problemOf(error).detail);
    }
    setBusy(false);
  }
  return (
    <span class="next-day">
      <span role="status">{message}</span>
      <button class="button" aria-disabled={isBusy} onClick={add}>Publish the next day</button>
    </span>
  );
}

const root = document.getElementById("app")!;
loadConfig().then(
  (config) => render(<App config={config} />, root),
  (error) => render(<main><Failure problem={problemOf(error)} onRetry={() => location.reload()} /></main>, root),
);
