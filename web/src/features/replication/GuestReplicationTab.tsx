import type { Guest } from "@/api";
import { t } from "@/i18n";
import { AddButton, Loaded, Panel } from "@/ui";

import { useMayReplicate, useReplicable } from "./eligibility";
import { FailoverOffer } from "./FailoverOffer";
import { useJobs } from "./jobs";
import { JobTable } from "./JobTable";
import ReplicaFailovers from "./ReplicaFailovers";
import ReplicationJobDialog from "./ReplicationJobDialog";

export default function GuestReplicationTab({ guest }: { guest: Guest }) {
  const query = useJobs(guest);
  const { disks, obstacle } = useReplicable(guest);
  const add = useMayReplicate() && disks && !obstacle && (
    <AddButton label={t("Add job")} dialog={<ReplicationJobDialog guest={guest} />} />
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
        <Loaded query={query}>{(jobs) => <JobTable jobs={jobs} obstacle={obstacle} />}</Loaded>
      </Panel>
      <ReplicaFailovers vmid={guest.vmid} />
    </>
  );
}
