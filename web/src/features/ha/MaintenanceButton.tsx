import { Button } from "@mantine/core";
import { IconTool } from "@tabler/icons-react";
import { lazy } from "react";

import { useHaNodes } from "@/api";
import { t } from "@/i18n";
import { openDialog } from "@/ui";

import { useMayManage } from "./shared";

const MaintenanceDialog = lazy(() => import("./MaintenanceDialog"));

export default function MaintenanceButton({ node }: { node: string }) {
  const allowed = useMayManage();
  const state = useHaNodes()(node);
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
