import type { ComponentType } from "react";

import { type Guest, guestAcl, useCan, useIsRoot, useRunningTasks } from "@/api";
import { Loaded } from "@/ui";

import type { Context } from "./devices";
import { usePending, versions } from "./pending";

/** Loads a guest's configuration and the user's privileges for a view of its settings. */
export function WithContext({ guest, view: View }: { guest: Guest; view: ComponentType<Context> }) {
  const can = useCan();
  const root = useIsRoot();
  const may = (name: string) => can(guestAcl(guest), `VM.Config.${name}`);
  const move = useRunningTasks("qmmove", "move_volume").find(({ id }) => id === String(guest.vmid));
  return (
    <Loaded query={usePending(guest)}>
      {(rows) => <View guest={guest} versions={versions(rows)} may={may} root={root} moving={move?.subject} />}
    </Loaded>
  );
}
