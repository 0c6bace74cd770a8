import { Button } from "@mantine/core";
import { IconCopy, IconPlus } from "@tabler/icons-react";

import type { Guest } from "@/api";
import { t } from "@/i18n";
import { Empty, Loaded, openDialog, Panel } from "@/ui";

import { useMayReplicate, useReplicable } from "./eligibility";
import { FailoverOffer, Failovers } from "./Failover";
import { useJobs } from "./jobs";
import { JobTable } from "./JobTable";
import ReplicationJobDialog from "./ReplicationJobDialog";

export default function GuestReplicationTab({ guest }: { guest: Guest }) {
  const query = useJobs(guest);
  const { disks, obstacle } = useReplicable(guest);
  const add = useMayReplicate() && disks && !obstacle && (
    <Button
      leftSection={<IconPlus size={15} aria-hidden />}
      onClick={() => openDialog(<ReplicationJobDialog guest={guest} />)}
    >
      {t("Add job")}
    </Button>
  );
  const empty = (
    <Empty icon={IconCopy} title={t("No replication jobs")}>
      {obstacle ?? t("A job copies a guest's local disks to another node, where it can restart if its node fails.")}
    </Empty>
  );
  return (
    <>
      <FailoverOffer guest={guest} jobs={query.data ?? []} />
      <Panel
        title={t("Replication jobs")}
        description={t("The lag is the period of writes that a failover would lose now.")}
        actions={add}
        flush
      >
        <Loaded query={query}>{(jobs) => <JobTable jobs={jobs} empty={empty} />}</Loaded>
      </Panel>
      <Failovers vmid={guest.vmid} />
    </>
  );
}
