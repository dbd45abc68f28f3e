// Parks old reminders. Pass withParking(publish) to the relay. It sees only thrown errors, so
// publish must throw after a rejection, and within a second after its signal aborts.
import { attemptOf, GiveUp } from "kvonce";

const DAY_MS = 24 * 60 * 60 * 1000;

export function withParking(publish) {
  return async (event, signal) => {
    try {
      return await publish(event, signal); // The relay checks the result.
    } catch (cause) {
      const { number, ageMs } = attemptOf(signal);
      if (event.topic !== "reminders" || ageMs < DAY_MS || number < 3) throw cause;
      throw new GiveUp("the reminder is a day old", { cause });
    }
  };
}
