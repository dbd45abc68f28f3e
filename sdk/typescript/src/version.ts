/** The version of this package. Its type stays the same from one version to the next. */
export const VERSION = "0.12.0-dev" as string;
