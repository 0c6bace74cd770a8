import { useCan } from "@/api";
import { t } from "@/i18n";
import { Status } from "@/ui";

import { useHaStatus } from "./shared";

/** A badge for a node that is in maintenance. */
export default function MaintenanceStatus({ node }: { node: string }) {
  const state = useHaStatus(useCan()("/", "Sys.Audit")).data?.nodes?.find((one) => one.node === node);
  return state?.mode === "maintenance" && <Status tone="warn">{t("In maintenance")}</Status>;
}
