/** Ask before a change on a node that may lack something that the change discards. */

import { RequestError } from "../api/connection.js";
import { confirmAction } from "../ui/dialog.js";
import { safeName } from "../ui/format.js";

/**
 * Send a request, and ask the user if the node may be out of date.
 *
 * @template Result
 * @param {(outOfDate: boolean) => Promise<Result>} send
 * @returns {Promise<Result | null>} Null if the user declines.
 */
export async function sendOrAsk(send) {
  try {
    return await send(false);
  } catch (failure) {
    if (!(failure instanceof RequestError) || failure.kind !== "confirmation_needed") throw failure;
    const question = {
      title: "Go ahead without catching up?",
      body: safeName(failure.message),
      action: "Go ahead",
    };
    return (await confirmAction(question)) ? send(true) : null;
  }
}
