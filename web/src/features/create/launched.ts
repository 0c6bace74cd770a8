import type { Launched } from "@/api/wire";
import { createStore } from "@/ui";

/** The launches of this page by guest ID, with their generated passwords. A reload forgets them. */
export const launches = createStore<Record<number, (Launched & { by: string }) | undefined>>({});

export function forgetLaunch(vmid: number): void {
  launches.set({ ...launches.get(), [vmid]: undefined });
}
