import { useEffect, useState } from "react";

import { ApiError, path, useGet, useResources, useSession } from "@/api";
import { t } from "@/i18n";
import { Loading, Notice, Page, sentence } from "@/ui";

import { MissingPackages } from "../MissingPackages";
import { type CephNode, type LocalState, useCephNodes, useMayModify } from "../state";
import { type Plan, savedPlan, savePlan } from "./plan";
import { PlanForm } from "./PlanForm";
import { Progress } from "./Progress";
import { clearRun, runSetup, useRun } from "./runner";

export function SetupPage({ local }: { local: LocalState }) {
  const mayModify = useMayModify();
  return (
    <Page title={t("Set up Ceph")} description={t("Create shared, replicated storage from the nodes' unused disks.")}>
      {local.external ? (
        <Notice tone="warn">{t("This node is a client of a Ceph cluster that Sauh does not manage.")}</Notice>
      ) : mayModify ? (
        <Setup local={local} />
      ) : (
        <Notice>{t("Setting up Ceph requires the Sys.Modify privilege on the whole cluster.")}</Notice>
      )}
    </Page>
  );
}

/** Below this, the memory that Ceph takes by default would leave little for guests. */
const smallNodeBytes = 16 * 2 ** 30;

/** Keeps what exists, and adds monitors and managers until there are three. */
function defaultPlan(local: LocalState, nodes: CephNode[], small: boolean): Plan {
  const usable = nodes.filter(({ state }) => state?.installed);
  const hosts = (kind: string) => {
    const existing = usable.filter(({ state }) => state?.daemons.some((daemon) => daemon.kind === kind));
    return [...new Set([...existing, ...usable])].slice(0, Math.max(3, existing.length)).map(({ name }) => name);
  };
  return {
    network: local.network ?? "",
    "cluster-network": local.cluster_network === local.network ? "" : (local.cluster_network ?? ""),
    small: local.initialized ? local.small : small,
    monitors: hosts("mon"),
    managers: hosts("mgr"),
    disks: {},
    name: "ceph",
    size: local.size ?? 3,
    min_size: local.min_size ?? 2,
  };
}

function Setup({ local }: { local: LocalState }) {
  const run = useRun();
  const { nodes, loading } = useCephNodes();
  const info = useGet<{ accel: string }>(path`/sauh/nodes/${useSession().node}/info`, undefined, {
    poll: false,
    live: false,
  });
  const smallNode = useResources().nodes.some(({ maxmem }) => maxmem && maxmem < smallNodeBytes);
  const [plan, setPlan] = useState(() => run?.plan ?? savedPlan());
  const [editing, setEditing] = useState(plan === undefined);
  const [errors, setErrors] = useState<Record<string, string>>({});
  const finished = run?.state === "finished";
  useEffect(() => (finished ? clearRun : undefined), [finished]);

  const edit = (fieldErrors: Record<string, string> = {}) => {
    clearRun();
    setErrors(fieldErrors);
    setEditing(true);
  };
  const start = async (chosen: Plan) => {
    const error = await runSetup(chosen);
    const fields = error instanceof ApiError ? Object.entries(error.fields) : [];
    if (fields.length > 0 && fields.every(([field]) => field in chosen))
      edit(Object.fromEntries(fields.map(([field, message]) => [field, sentence(message)])));
  };
  const review = (chosen: Plan) => {
    if (savedPlan()) savePlan(chosen);
    setPlan(chosen);
    setEditing(false);
  };

  if (plan && !editing) return <Progress plan={plan} onEdit={() => edit()} onStart={() => void start(plan)} />;
  if (!plan && (loading || !info.isFetched)) return <Loading />;
  return (
    <>
      <MissingPackages />
      <PlanForm
        initial={plan ?? defaultPlan(local, nodes, smallNode || info.data?.accel === "tcg")}
        errors={errors}
        initialized={local.initialized}
        onReview={review}
      />
    </>
  );
}
