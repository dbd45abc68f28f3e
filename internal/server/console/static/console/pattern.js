// Reduces an error text to a pattern that errors with the same cause share.

const word = /[\w@]+(?:[-.][\w@]+)*/g;
/** Matches a digit, an email address, a long hex number, or a random suffix as in cus_NffrFeUfNVaH. */
const variablePart = /\d|@|^[a-f]{8,}$|_(?=[a-z]*[A-Z])(?=[A-Z]*[a-z])[A-Za-z]{12,}$/;

/**
 * Replaces IDs and numbers with "#".
 * @param {string} text
 * @param {string} key The message's key, which is an ID whatever it looks like.
 * @returns {string}
 */
export const errorPattern = (text, key) => text
  .replace(word, (w) => (w === key || variablePart.test(w) ? "#" : w))
  .replace(/-?#(?:[:/+,]#)*/g, "#")
  .trim();
