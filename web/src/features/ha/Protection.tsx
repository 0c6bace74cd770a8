import { Button, SimpleGrid } from "@mantine/core";
import { IconRefresh } from "@tabler/icons-react";
import { useState } from "react";

import { api } from "@/api";
import type { HACheck, HAProtection, HAStatus } from "@/api/wire";
import { Tolerance } from "@/features/overview/Tolerance";
import { t } from "@/i18n";
import {
  formatDuration,
  formatNumber,
  NodeLink,
  notifyError,
  notify,
  noValue,
  Panel,
  Properties,
  sentence,
  Stat,
  Status,
  type Tone,
} from "@/ui";

import { withVerdict } from "./verdict";

export function VerdictBadge({ protection }: { protection?: HAProtection }) {
  if (!protection) return noValue;
  const badges: Record<string, [Tone, string]> = {
    protected: ["good", t("Protected")],
    unprotected: ["warn", t("Unprotected")],
    down: ["bad", t("Down")],
    inactive: ["neutral", t("Inactive")],
  };
  const [tone, label] = badges[protection.verdict] ?? ["neutral", protection.verdict];
  return <Status tone={tone}>{label}</Status>;
}

export function lossText(seconds = 0): string {
  if (seconds === 0) return t("No data is lost.");
  return t("Up to {{time}} of writes are lost.", { time: formatDuration(Math.ceil(seconds)) });
}

/** Where a guest would be recovered, or why it would not. */
export function verdictText({ to, loss_seconds: loss, without, reason = "" }: HAProtection): string {
  if (!to) return sentence(reason);
  const omissions = without && t("It starts without {{what}}.", { what: without.join("; ") });
  return [t("Recovery on {{node}}.", { node: to }), lossText(loss), omissions].filter(Boolean).join(" ");
}

/**
 * Makes every node recheck whether it could start the other nodes' guests. The page then reloads, as after any write.
 */
export function CheckButton() {
  const [pending, setPending] = useState(false);
  const check = async () => {
    setPending(true);
    try {
      const { unchecked } = await api.post<HACheck>("/sauh/ha/check");
      if (!unchecked) return notify(t("The verdicts are up to date"));
      const message = t("The agent on {{nodes}} is busy, starting or outdated.", { nodes: unchecked.join(", ") });
      notifyError(t("The check is incomplete"), new Error(message));
    } catch (error) {
      notifyError(t("The check failed"), error);
    } finally {
      setPending(false);
    }
  };
  return (
    <Button
      variant="default"
      leftSection={<IconRefresh size={15} aria-hidden />}
      loading={pending}
      onClick={() => void check()}
    >
      {t("Check now")}
    </Button>
  );
}

export function ProtectionStats({ status }: { status: HAStatus }) {
  const count = (verdict: string, label: string, text: string, tone?: Tone) => {
    const n = withVerdict(status, verdict).length;
    return (
      <Stat label={label} value={status.quorate ? formatNumber(n) : noValue} tone={n > 0 ? tone : undefined}>
        {text}
      </Stat>
    );
  };
  return (
    <SimpleGrid cols={{ base: 2, md: 4 }} spacing={12}>
      {count("protected", t("Protected"), t("Guests that HA would recover if their node failed"))}
      {count("unprotected", t("Unprotected"), t("Guests that would stay down if their node failed"), "warn")}
      {count("down", t("Down"), t("Guests that should run, but do not"), "bad")}
      <Tolerance ha={status} />
    </SimpleGrid>
  );
}

export function GuestProtection({ protection }: { protection: HAProtection }) {
  const { to, reason = "", without, left } = protection;
  return (
    <Panel title={t("Protection")} actions={<CheckButton />}>
      <Properties
        rows={[
          [t("Verdict"), <VerdictBadge key="verdict" protection={protection} />],
          [t("Reason"), sentence(reason)],
          [t("Recovery on"), to && <NodeLink key="to" node={to} />],
          [t("Data loss"), to && lossText(protection.loss_seconds)],
          [t("Starts without"), without?.map((what) => <div key={what}>{what}</div>)],
          [
            t("Left behind"),
            left?.map(({ node, key, volume }) => <div key={`${node}/${key}`}>{`${key} (${volume})`}</div>),
          ],
        ]}
      />
    </Panel>
  );
}
