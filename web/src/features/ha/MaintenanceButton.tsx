import { Button } from "@mantine/core";
import { IconTool } from "@tabler/icons-react";
import { lazy } from "react";

import { useCan } from "@/api";
import { t } from "@/i18n";
import { openDialog } from "@/ui";

import { useHaStatus, useMayManage } from "./shared";

const MaintenanceDialog = lazy(() => import("./MaintenanceDialog"));

export default function MaintenanceButton({ node }: { node: string }) {
  const audit = useCan()("/", "Sys.Audit");
  const allowed = useMayManage() && audit;
  const state = useHaStatus(allowed).data?.nodes?.find((one) => one.node === node);
  if (!allowed || !state) return null;
  return (
    <Button
      variant="default"
      leftSection={<IconTool size={15} aria-hidden />}
      onClick={() => openDialog(<MaintenanceDialog node={node} />)}
    >
      {state.mode === "maintenance" ? t("Leave maintenance") : t("Enter maintenance")}
    </Button>
  );
}
