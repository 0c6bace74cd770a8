import { Button, Group, Text } from "@mantine/core";
import { useLocalStorage } from "@mantine/hooks";
import { lazy, type ReactNode } from "react";
import { Link } from "wouter";

import { useCan, useGet, useIsRoot, useResources } from "@/api";
import type { ClusterStatus, HAStatus, Replication } from "@/api/wire";
import { useJobs, useMayEditJobs } from "@/features/backup/jobs";
import { t } from "@/i18n";
import { openDialog, Panel } from "@/ui";

import { missingSteps, type Step } from "./missing";
import classes from "./overview.module.css";

const AddNodeDialog = lazy(() => import("../nodes/AddNodeDialog"));

const link = (href: string, label: string) => (
  <Button variant="default" component={Link} href={href}>
    {label}
  </Button>
);

function describe(step: Step, votes: number): { title: string; text: string; actions: ReactNode } {
  return {
    nodes: {
      title: t("More nodes"),
      text: t("To survive the loss of a node, a cluster needs three nodes, or two and a witness. It has {{count}}.", {
        count: votes,
      }),
      actions: (
        <Button variant="default" onClick={() => openDialog(<AddNodeDialog />)}>
          {t("Add node")}
        </Button>
      ),
    },
    storage: {
      title: t("Shared or replicated storage"),
      text: t("HA can restart a guest only where its disks are. Use NFS or Ceph, or replicate guests on ZFS."),
      actions: (
        <>
          {link("/storage", t("Add storage"))}
          {link("/ceph", t("Set up Ceph"))}
        </>
      ),
    },
    fencing: {
      title: t("Fencing"),
      text: t(
        "With each node's BMC, HA recovers guests sooner. Skip this if your machines have none: HA is safe without.",
      ),
      actions: link("/ha/fencing", t("Add fence device")),
    },
    backups: {
      title: t("Scheduled backups"),
      text: t("HA and replication do not bring back deleted or damaged data."),
      actions: link("/backups", t("Add backup job")),
    },
  }[step];
}

/** Lists the missing setup steps that the user may perform. It needs Sys.Audit. */
export default function Checklist({ cluster, ha }: { cluster: ClusterStatus; ha?: HAStatus }) {
  const [dismissed, setDismissed] = useLocalStorage({
    key: `sauh.checklist.${cluster.uuid}`,
    defaultValue: false,
    getInitialValueInEffect: false,
  });
  const root = useIsRoot();
  const allowed = {
    nodes: root,
    storage: useCan()("/storage", "Datastore.Allocate"),
    fencing: root,
    backups: useMayEditJobs(),
  };
  const steps = missingSteps({
    cluster,
    ha,
    storages: useResources().storages,
    replications: useGet<Replication[]>("/sauh/replication", undefined, { poll: 15_000 }).data,
    backupJobs: useJobs().data,
  }).filter((step) => allowed[step]);
  if (dismissed || !cluster.quorate || steps.length === 0) return null;
  const dismiss = (
    <Button variant="default" onClick={() => setDismissed(true)}>
      {t("Dismiss")}
    </Button>
  );
  return (
    <Panel title={t("Next steps")} actions={dismiss} flush>
      <ul className={classes.steps}>
        {steps.map((step) => {
          const { title, text, actions } = describe(step, cluster.expected_votes);
          return (
            <li key={step}>
              <div>
                <Text size="sm" fw={500}>
                  {title}
                </Text>
                <Text size="xs" c="dimmed" mt={2}>
                  {text}
                </Text>
              </div>
              <Group gap={8}>{actions}</Group>
            </li>
          );
        })}
      </ul>
    </Panel>
  );
}
