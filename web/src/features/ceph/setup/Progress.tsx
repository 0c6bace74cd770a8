import { Button, Group, Loader, Stack } from "@mantine/core";
import { useQuery } from "@tanstack/react-query";
import { useEffect, useRef } from "react";
import { Link } from "wouter";

import { t } from "@/i18n";
import { DataTable, ErrorNotice, href, Notice, noValue, Panel, Properties, Status } from "@/ui";

import { phasesOf, type Plan, savedPlan, type Step } from "./plan";
import { readFacts, type Run, useRun } from "./runner";

function stepLabel({ kind, disk = "" }: Step, { name }: Plan): string {
  const labels: Record<Step["kind"], string> = {
    init: t("Write the configuration and keys"),
    mon: t("Create monitor"),
    mgr: t("Create manager"),
    osd: t("Create an OSD on {{disk}}", { disk }),
    pool: t("Create the pool and the storage {{name}}", { name }),
    ready: t("Wait until the pool is available"),
  };
  return labels[kind];
}

function StepStatus({ state }: { state: Run["steps"][string] | undefined }) {
  if (state === "done") return <Status tone="good">{t("Done")}</Status>;
  if (state === "failed") return <Status tone="bad">{t("Failed")}</Status>;
  if (state === undefined) return <Status tone="neutral">{t("Pending")}</Status>;
  return (
    <Group gap={8} wrap="nowrap">
      <Status tone="info">{t("Running")}</Status>
      <Loader size={12} aria-hidden />
    </Group>
  );
}

/** The review of a plan, which then shows the status of its steps while they run. */
export function Progress({ plan, onEdit, onStart }: { plan: Plan; onEdit: () => void; onStart: () => void }) {
  const run = useRun();
  const running = run?.state === "running";
  const finished = run?.state === "finished";
  const { data: facts, error: factsError } = useQuery({
    queryKey: ["/ceph/setup", plan],
    queryFn: () => readFacts(plan),
    refetchInterval: 5000,
    gcTime: 0,
    enabled: !running && !finished,
  });
  const steps = phasesOf(plan).flat();
  const stateOf = (step: Step) => run?.steps[step.id] ?? (facts && step.done(facts) ? "done" : undefined);
  const done = steps.filter((step) => stateOf(step) === "done").length;
  const started = run !== undefined || savedPlan() !== undefined;

  // The buttons are at the bottom, but the outcome is at the top.
  const top = useRef<HTMLDivElement>(null);
  const runState = run?.state ?? "review";
  useEffect(() => {
    if (runState !== "running") top.current?.scrollIntoView({ block: "start" });
  }, [runState]);

  return (
    <Stack maw={880} ref={top} style={{ scrollMarginTop: 200 }}>
      {finished && (
        <Notice tone="good" title={t("Ceph is ready")}>
          {t("Guests can now have their disks on the storage {{name}}.", { name: plan.name })}
        </Notice>
      )}
      {running && <Notice>{t("Keep this browser tab open. If it is closed, you can resume the setup here.")}</Notice>}
      {run?.state === "failed" && (
        <ErrorNotice error={run.error} title={t("The setup has stopped. Fix the problem, then resume it.")} />
      )}
      {!run && started && (
        <Notice tone="warn" title={t("The setup was interrupted")}>
          {t("Completed steps are kept. Resume it to run the others.")}
        </Notice>
      )}
      {!run && factsError && <ErrorNotice error={factsError} />}
      <Panel title={t("Settings")}>
        <Properties
          rows={[
            [t("Public network"), plan.network],
            [t("Cluster network"), plan["cluster-network"] || t("Same as the public network")],
            [t("Memory"), plan.small ? t("Reduced") : t("Ceph's defaults")],
            [t("Replicas"), t("{{size}}, at least {{min}}", { size: plan.size, min: plan.min_size })],
          ]}
        />
      </Panel>
      <Panel title={t("Steps")} description={t("{{done}} of {{total}} done", { done, total: steps.length })} flush>
        <DataTable
          label={t("Steps")}
          rows={steps}
          rowKey={({ id }) => id}
          columns={[
            {
              title: t("Step"),
              render: (step) => <span style={{ whiteSpace: "normal" }}>{stepLabel(step, plan)}</span>,
            },
            { title: t("Node"), render: ({ kind, node }) => (["mon", "mgr", "osd"].includes(kind) ? node : noValue) },
            { title: t("Status"), render: (step) => <StepStatus state={stateOf(step)} />, width: 130 },
          ]}
          empty={null}
        />
      </Panel>
      <Group justify="flex-end" gap={8}>
        {finished ? (
          <>
            <Button variant="default" component={Link} href={href.storage(plan.name)}>
              {t("Open the storage")}
            </Button>
            <Button component={Link} href="/ceph">
              {t("View Ceph health")}
            </Button>
          </>
        ) : (
          <>
            <Button variant="default" onClick={onEdit} disabled={running}>
              {t("Edit")}
            </Button>
            <Button onClick={onStart} disabled={running}>
              {running ? t("Setting up…") : started ? t("Resume setup") : t("Start setup")}
            </Button>
          </>
        )}
      </Group>
    </Stack>
  );
}
