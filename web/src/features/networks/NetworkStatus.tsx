import type { GuestNetwork } from "@/api/wire";
import { t } from "@/i18n";
import { Status } from "@/ui";

/** An offline node does not affect the network on the others. */
export function worstStatus({ nodes }: GuestNetwork): string {
  return ["error", "pending", "available"].find((status) => nodes?.some((on) => on.status === status)) ?? "offline";
}

export function NetworkStatus({ status }: { status: string }) {
  if (status === "available") return <Status tone="good">{t("Available")}</Status>;
  if (status === "error") return <Status tone="bad">{t("Error")}</Status>;
  if (status === "pending") return <Status tone="warn">{t("Not applied yet")}</Status>;
  return <Status tone="neutral">{t("Offline")}</Status>;
}
