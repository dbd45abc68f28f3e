// Guesses from its text whether a query changes rows.

const LINE_COMMENT = /--[^\n]*/;
const BLOCK_COMMENT = /\/\*.*?\*\//;
const ESCAPE_STRING = /\bE'[^'\\]*(?:(?:\\.|'')[^'\\]*)*'/;
const STRING = /'[^']*'/;
const QUOTED_NAME = /"[^"]*"/;
const DOLLAR_STRING = /(?<tag>\$(?:[a-z_]\w*)?\$).*?\k<tag>/;
const QUOTED_OR_COMMENT = new RegExp(
  [LINE_COMMENT, BLOCK_COMMENT, ESCAPE_STRING, STRING, QUOTED_NAME, DOLLAR_STRING].map(({ source }) => source).join("|"),
  "gis",
);

const WRITES = [
  /^(INSERT|UPDATE|DELETE|MERGE|TRUNCATE|CALL|DO)\b/i,
  // A WITH query can write in its parentheses or after them.
  /^WITH\b.*[()]\s*(INSERT\s+INTO|UPDATE\b.*\bSET|DELETE\s+FROM|MERGE\s+INTO)\b/is,
  // Sequelize's findOrCreate inserts through a temporary function.
  /^CREATE\s+OR\s+REPLACE\s+FUNCTION\s+pg_temp\./i,
];

const VERB_AND_TABLE = /\b(INSERT\s+INTO|UPDATE|DELETE\s+FROM|MERGE\s+INTO|TRUNCATE(\s+TABLE)?|CALL)\s+[\w".]+/i;

/** It does not see a write in a function that a SELECT calls. */
export function isWrite(query: string): boolean {
  const statements = query.replace(QUOTED_OR_COMMENT, " ").split(";");
  return statements.some((statement) => WRITES.some((write) => write.test(statement.trimStart())));
}

/** Returns a write's verb and table for an error message, which must not contain its values. */
export function describeWrite(query: string): string {
  const withNames = query.replace(QUOTED_OR_COMMENT, (quoted) => (quoted.startsWith('"') ? quoted : " "));
  return VERB_AND_TABLE.exec(withNames)?.[0] ?? "in a function or a code block";
}
