import { lazy, Suspense } from "react";

import { useCan, useClusterStatus, useHaStatus, useResources, useSession } from "@/api";
import type { HAStatus } from "@/api/wire";
import { withVerdict } from "@/features/ha/verdict";
import { plural, t } from "@/i18n";
import { Loaded, Notice, Page, sentence, TextLink } from "@/ui";

import { CephHealth, Findings, ReplicationProblems } from "./Health";
import { NodeCards } from "./NodeCards";
import { Stats } from "./Stats";

const Checklist = lazy(() => import("./Checklist"));
const QuotaPanel = lazy(() => import("../access/Quotas"));

function HaProblems({ ha }: { ha: HAStatus }) {
  const details = <TextLink to="/ha">{t("Details")}</TextLink>;
  const [down, unprotected] = [withVerdict(ha, "down"), withVerdict(ha, "unprotected")];
  return (
    <>
      {ha.alarms?.map((alarm) => (
        <Notice key={alarm.sid} tone="bad" title={t("HA alarm")} action={details}>
          {sentence(alarm.text)}
        </Notice>
      ))}
      {down[0] && (
        <Notice
          tone="bad"
          title={plural(down.length, "{{count}} HA guest is down", "{{count}} HA guests are down")}
          action={details}
        >
          {down[0].sid}: {down[0].reason}
        </Notice>
      )}
      {unprotected[0] && (
        <Notice
          tone="warn"
          title={plural(unprotected.length, "{{count}} HA guest is unprotected", "{{count}} HA guests are unprotected")}
          action={details}
        >
          {unprotected[0].sid}: {unprotected[0].reason}
        </Notice>
      )}
    </>
  );
}

export default function OverviewPage() {
  const session = useSession();
  const { nodes, query } = useResources();
  const audit = useCan()("/", "Sys.Audit");
  const cluster = useClusterStatus().data;
  const ha = useHaStatus(10_000).data;
  const description = [
    t("Cluster {{name}}", { name: session.cluster }),
    nodes.length > 0 && plural(nodes.length, "{{count}} node", "{{count}} nodes"),
    `Sauh ${session.version}`,
  ];
  return (
    <Page title={t("Overview")} description={description.filter(Boolean).join(" · ")} actions={audit && <CephHealth />}>
      <Loaded query={query}>
        {() => (
          <>
            {ha && <HaProblems ha={ha} />}
            {audit && <ReplicationProblems />}
            <Suspense>{cluster && <Checklist {...{ cluster, ha }} />}</Suspense>
            <Stats {...{ audit, cluster, ha }} />
            <Suspense>{!audit && <QuotaPanel />}</Suspense>
            <NodeCards {...{ cluster, ha }} />
            {audit && <Findings ha={ha} />}
          </>
        )}
      </Loaded>
    </Page>
  );
}
