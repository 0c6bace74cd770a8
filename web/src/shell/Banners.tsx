import { Button, Group } from "@mantine/core";
import { lazy, type ReactNode } from "react";
import { useLocation, useSearch } from "wouter";

import { useIsRoot, useSession, useSessionQuery } from "@/api";
import { t } from "@/i18n";
import { formatDuration, Notice, openDialog, useNow } from "@/ui";

import classes from "./shell.module.css";

const RecoverDialog = lazy(() => import("@/features/cluster/RecoverDialog"));

/** Links to the current view on the other nodes, followed by further buttons. */
function OtherNodes({ children }: { children?: ReactNode }) {
  const { node, nodes } = useSession();
  const [page] = useLocation();
  const search = useSearch();
  return (
    <Group gap={8}>
      {nodes
        ?.filter((other) => other.name !== node)
        .map((other) => (
          <Button
            key={other.name}
            component="a"
            variant="default"
            href={new URL(other.url).origin + page + (search && `?${search}`)}
          >
            {t("Open {{node}}", { node: other.name })}
          </Button>
        ))}
      {children}
    </Group>
  );
}

function Age({ since }: { since: number }) {
  const age = formatDuration(Math.max(1, Math.round(useNow() - since)));
  // The age changes every second, which a screen reader must not announce each time.
  return <span aria-live="off">{t("The data on this page is {{age}} old.", { age })}</span>;
}

/** Shows a banner if this node is unreachable or has no quorum. */
export function Banners() {
  const { node, quorate } = useSession();
  const { error, dataUpdatedAt } = useSessionQuery();
  const root = useIsRoot();
  if (!error && quorate) return null;
  const recover = root && (
    <Button color="red" onClick={() => openDialog(<RecoverDialog />)}>
      {t("Recover cluster")}
    </Button>
  );
  return (
    <div className={classes.banner}>
      {error ? (
        <Notice tone="bad" title={t("Node {{node}} does not respond", { node })} action={<OtherNodes />}>
          <Age since={dataUpdatedAt / 1000} />{" "}
          {t("The page reconnects by itself, or you can continue on another node.")}
        </Notice>
      ) : (
        <Notice tone="bad" title={t("No quorum")} action={<OtherNodes>{recover}</OtherNodes>}>
          {t(
            "Node {{node}} cannot reach a majority of the nodes. You can view its last known data, but not change anything. Bring the other nodes back, or continue on one that has quorum.",
            { node },
          )}{" "}
          {t("If they are lost for good, root@pam can recover the cluster here.")}{" "}
          {t("HA guests on this node are frozen until quorum returns.")}
        </Notice>
      )}
    </div>
  );
}
