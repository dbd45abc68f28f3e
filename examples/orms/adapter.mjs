// An adapter for a library whose unit of work has a node-postgres client. See docs/sql/typescript.md.
/** @returns {import("kvonce").SqlAdapter} */
export function adapt(unitOfWork) {
  return {
    query: (text, values) => unitOfWork.client.query(text, values),
    transaction: unitOfWork,
    hasEnded: () => unitOfWork.closed,
  };
}
