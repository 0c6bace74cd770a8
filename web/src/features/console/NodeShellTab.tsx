import { lazy } from "react";

import { path, useIsRoot } from "@/api";
import { t } from "@/i18n";

const Terminal = lazy(() => import("./Terminal"));

export default function NodeShellTab({ node }: { node: string }) {
  const root = useIsRoot();
  return (
    <Terminal
      key={node}
      base={path`/nodes/${node}`}
      port="shell"
      node={node}
      label={t("Shell of {{node}}", { node })}
      hint={
        root
          ? t("The session ends when you leave this tab.")
          : t("Log in with a Linux account of this node. The session ends when you leave this tab.")
      }
    />
  );
}
