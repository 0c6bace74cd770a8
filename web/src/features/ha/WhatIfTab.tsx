import { Checkbox, Group, SimpleGrid } from "@mantine/core";
import { IconHelpHexagon } from "@tabler/icons-react";

import { splitList, useGet, useResources } from "@/api";
import type { HAPlan, HAStatus } from "@/api/wire";
import { plural, t } from "@/i18n";
import { Empty, formatNumber, Loaded, Panel, sentence, Stat, Status, useUrlState } from "@/ui";

import { PlanTable } from "./PlanTable";
import { lossText } from "./Protection";
import { vmidOf } from "./shared";
import { outcomes } from "./verdict";

function Plan({ plan }: { plan: HAPlan }) {
  const { guests } = useResources();
  // A guest that is stopped now loses nothing.
  const idle = new Set(guests.filter((guest) => guest.status === "stopped").map((guest) => guest.vmid));
  const { recovered, stranded, others } = outcomes(plan);
  const down = others.filter(({ sid }) => !idle.has(vmidOf(sid)));
  const frozen = plan.frozen ?? [];
  const rows = [
    ...frozen.map((move) => ({ ...move, badge: <Status tone="bad">{t("Frozen")}</Status> })),
    ...stranded.map((move) => ({
      ...move,
      reason: move.to ? t("It waits for quorum, and then starts on {{node}}.", { node: move.to }) : move.reason,
      badge: <Status tone="bad">{t("Stranded")}</Status>,
    })),
    ...recovered.map((move) => ({
      ...move,
      reason: move.replica ? `${lossText(move.loss_seconds)} ${sentence(move.reason)}` : move.reason,
      badge: <Status tone="good">{t("Starts on {{node}}", { node: move.to ?? "" })}</Status>,
    })),
    ...down.map((move) => ({ ...move, badge: <Status tone="warn">{t("Stays down")}</Status> })),
  ];
  return (
    <>
      <SimpleGrid cols={{ base: 2, md: 4 }} spacing={12}>
        <Stat label={t("Quorum")} value={plan.quorate ? t("Kept") : t("Lost")} tone={plan.quorate ? "good" : "bad"}>
          {plan.quorate ? t("A majority of the votes remains.") : t("HA recovers nothing until a majority is back.")}{" "}
          {frozen.length > 0 &&
            plural(
              frozen.length,
              "{{count}} HA guest on the remaining nodes freezes too.",
              "{{count}} HA guests on the remaining nodes freeze too.",
            )}
        </Stat>
        <Stat label={t("Recovered")} value={formatNumber(recovered.length)}>
          {t("HA guests that start elsewhere")}
        </Stat>
        <Stat
          label={t("Stranded")}
          value={formatNumber(stranded.length)}
          tone={stranded.length > 0 ? "bad" : undefined}
        >
          {t("HA guests that cannot start")}
        </Stat>
        <Stat label={t("Stays down")} value={formatNumber(down.length)} tone={down.length > 0 ? "warn" : undefined}>
          {t("Running guests that HA does not recover")}
        </Stat>
      </SimpleGrid>
      <Panel title={t("Recovery plan")} flush>
        <PlanTable
          label={t("Recovery plan")}
          rows={rows}
          outcome={({ badge }) => badge}
          empty={<Empty title={t("No guests run on these nodes")} />}
        />
      </Panel>
    </>
  );
}

export function WhatIfTab({ status }: { status: HAStatus }) {
  const [list, setList] = useUrlState("nodes");
  const nodes = (status.nodes ?? []).map(({ node }) => node);
  const chosen = nodes.filter((node) => splitList(list).includes(node));
  const query = useGet<HAPlan>("/sauh/ha/what-if", { nodes: chosen.join(",") }, { enabled: chosen.length > 0 });
  const toggle = (node: string) => setList(nodes.filter((one) => chosen.includes(one) !== (one === node)).join(","));
  return (
    <>
      <Panel
        title={t("What if these nodes fail?")}
        description={t("This simulation uses the same planner as a real recovery, and changes nothing.")}
      >
        <Group gap="10px 24px">
          {nodes.map((node) => (
            <Checkbox key={node} label={node} checked={chosen.includes(node)} onChange={() => toggle(node)} />
          ))}
        </Group>
      </Panel>
      {chosen.length > 0 ? (
        <Loaded query={query}>{(plan) => <Plan plan={plan} />}</Loaded>
      ) : (
        <Empty icon={IconHelpHexagon} title={t("Choose one or more nodes")}>
          {t("See where each guest would be recovered, and which ones would stay down.")}
        </Empty>
      )}
    </>
  );
}
