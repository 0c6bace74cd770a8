import { Stack } from "@mantine/core";

import { t } from "@/i18n";
import { CopyBlock, Notice } from "@/ui";

import { useCephNodes } from "./state";

/**
 * Lists the nodes without Ceph's packages, and the command that installs them. It renders nothing if there are none.
 */
export function MissingPackages() {
  const missing = useCephNodes().nodes.filter(({ state }) => state && !state.installed);
  if (missing.length === 0) return null;
  const nodes = missing.map(({ name }) => name).join(", ");
  return (
    <Notice tone="warn" title={t("The Ceph packages are missing on {{nodes}}", { nodes })}>
      <Stack gap={8}>
        {t("Run this command as root on each of these nodes. This page updates when the packages are installed.")}
        <CopyBlock value="sauh ceph install" />
      </Stack>
    </Notice>
  );
}
