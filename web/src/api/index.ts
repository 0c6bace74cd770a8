export * from "./client";
export * from "./options";
export * from "./permissions";
export * from "./properties";
export * from "./query";
export * from "./resources";
export * from "./session";
export * from "./tasks";
