import { t } from "@/i18n";
import { AddButton, Loaded, Page, Panel } from "@/ui";

import { useMayReplicate } from "./eligibility";
import { useJobs } from "./jobs";
import { JobTable } from "./JobTable";
import ReplicaFailovers from "./ReplicaFailovers";
import ReplicationJobDialog from "./ReplicationJobDialog";

export default function ReplicationPage() {
  const query = useJobs();
  const add = useMayReplicate() && <AddButton label={t("Add job")} dialog={<ReplicationJobDialog />} />;

  return (
    <Page
      title={t("Replication")}
      description={t("The lag is the period of writes that a failover would lose now.")}
      actions={add}
    >
      <Panel flush>
        <Loaded query={query}>{(jobs) => <JobTable jobs={jobs} showGuest />}</Loaded>
      </Panel>
      <ReplicaFailovers />
    </Page>
  );
}
