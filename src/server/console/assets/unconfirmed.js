// Says which regions may lack a change that has taken access away.

import { h } from "./dom.js";
import { openForm } from "./form.js";

/**
 * Opens a dialog if the answer to a change names regions that have not confirmed it.
 * @param {unknown} answer
 * @param {string} risk what their nodes may do meanwhile
 */
export function showUnconfirmed(answer, risk) {
  const regions = Object.entries(/** @type {{unconfirmed_regions?: Record<string, string[]>}} */ (answer).unconfirmed_regions ?? {});
  if (regions.length === 0) return;
  const body = () => [
    h("p", { role: "alert" }, `The change is stored, but these nodes have not confirmed it, and may ${risk} until they can be reached again:`),
    ...regions.map(([region, nodes]) => h("p", { key: region }, `Region ${region}: ${nodes.join(", ")}`)),
  ];
  // The form of the change must close first, so that the focus later returns to the page.
  setTimeout(openForm, 0, { title: "Not in effect everywhere", verb: "Close", body });
}
