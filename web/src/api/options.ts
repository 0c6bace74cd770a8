import { useCan } from "./permissions";
import { type Query, useGet } from "./query";

export interface DisplayOptions {
  console?: string;
  "tag-style"?: string | Record<string, string>;
}

/** The datacenter options that concern the UI. A user without Sys.Audit cannot read them, and gets no data. */
export function useDisplayOptions(): Query<DisplayOptions> {
  return useGet("/cluster/options", undefined, { poll: false, enabled: useCan()("/", "Sys.Audit") });
}
