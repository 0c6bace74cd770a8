import { Button, Group } from "@mantine/core";
import { useLocation, useSearch } from "wouter";

import { useSession, useSessionQuery } from "@/api";
import { t } from "@/i18n";
import { formatDuration, Notice, useNow } from "@/ui";

import classes from "./shell.module.css";

/** Links to the current view on the other nodes. */
function OtherNodes() {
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
    </Group>
  );
}

function Age({ since }: { since: number }) {
  const age = formatDuration(Math.max(1, Math.round(useNow() - since)));
  // The age changes every second, which a screen reader must not announce each time.
  return <span aria-live="off">{t("The data on this page is {{age}} old.", { age })}</span>;
}

/** Says that this node does not respond, or that it has no quorum. */
export function Banners() {
  const { node, quorate } = useSession();
  const { error, dataUpdatedAt } = useSessionQuery();
  if (!error && quorate) return null;
  return (
    <div className={classes.banner}>
      {error ? (
        <Notice tone="bad" title={t("Node {{node}} does not respond", { node })} action={<OtherNodes />}>
          <Age since={dataUpdatedAt / 1000} />{" "}
          {t("The page reconnects by itself, or you can continue on another node.")}
        </Notice>
      ) : (
        <Notice tone="bad" title={t("No quorum")} action={<OtherNodes />}>
          {t(
            "Node {{node}} cannot reach a majority of the nodes. You can view its last known data, but not change anything. Bring the other nodes back, or continue on one that has quorum.",
            { node },
          )}
        </Notice>
      )}
    </div>
  );
}
