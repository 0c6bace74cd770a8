import type { Guest } from "@/api";
import { t } from "@/i18n";
import { AddButton, Loaded, Notice, Panel } from "@/ui";

import { useMayReplicate, useReplicable } from "./eligibility";
import { FailoverOffer } from "./FailoverOffer";
import { useJobs } from "./jobs";
import { JobTable } from "./JobTable";
import ReplicaFailovers from "./ReplicaFailovers";
import ReplicationJobDialog from "./ReplicationJobDialog";

export default function GuestReplicationTab({ guest }: { guest: Guest }) {
  const query = useJobs(guest);
  const { disks, movable, obstacle } = useReplicable(guest);
  const add = useMayReplicate() && disks && (!obstacle || movable.length > 0) && (
    <AddButton label={t("Add job")} dialog={<ReplicationJobDialog guest={guest} />} />
  );

  return (
    <>
      <FailoverOffer guest={guest} jobs={query.data ?? []} />
      {query.data?.some((job) => job.paused && job.status !== "in-sync") && (
        <Notice tone="bad" title={t("Strict mode has paused this guest")}>
          {t(
            "It resumes when the replica is in sync. To resume it now with one copy, edit the job and turn off strict mode.",
          )}
        </Notice>
      )}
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
