import { Group, Radio, Text } from "@mantine/core";
import { useId } from "react";

import { byName, type ClusterNode, freeMemory, useResources } from "@/api";
import { t } from "@/i18n";
import { formatBytes, formatPercent, Meter, sentence, Status } from "@/ui";

import classes from "./migration.module.css";
import { type Check, isSelectable, type Issue, needsStorage, type Target } from "./preflight";

/** Replaces the server's text for two codes, because it ends with a command-line remedy. */
function reasonText({ code, message }: Issue): string {
  if (code === "offline") return t("The node is offline.");
  if (code === "maintenance") return t("The node is in maintenance mode.");
  return sentence(message);
}

function Memory({ node }: { node: ClusterNode | undefined }) {
  const free = freeMemory(node);
  if (free === undefined || !node?.maxmem) return null;
  return (
    <div className={classes.memory}>
      <Group justify="space-between" gap="xs" mb={4} fz="xs" wrap="nowrap">
        <span>{t("{{size}} memory free", { size: formatBytes(free) })}</span>
        <Text span inherit c="dimmed">
          CPU {formatPercent(node.cpu)}
        </Text>
      </Group>
      <Meter value={1 - free / node.maxmem} label={t("Memory of {{node}}", { node: node.node })} />
    </div>
  );
}

interface CardProps {
  target: Target;
  node: ClusterNode | undefined;
  selectable: boolean;
  recommended: boolean;
}

function TargetCard({ target, node, selectable, recommended }: CardProps) {
  const { reasons = [], warnings = [] } = target;
  const id = useId();
  return (
    <label className={classes.card} htmlFor={id} data-disabled={!selectable || undefined}>
      <Radio
        id={id}
        size="xs"
        value={target.node}
        disabled={!selectable}
        aria-label={target.node}
        aria-describedby={`${id}-issues`}
      />
      <Group gap="2px 8px">
        <span className={classes.nodeName}>{target.node}</span>
        {recommended && <Status tone="good">{t("Recommended")}</Status>}
        {target.replicated && <Status tone="info">{t("Has replicas")}</Status>}
        {needsStorage(target) && <Status tone="warn">{t("Needs a target storage")}</Status>}
        {reasons.length > 0 && !needsStorage(target) && <Status tone="neutral">{t("Not eligible")}</Status>}
      </Group>
      <Memory node={node} />
      <div id={`${id}-issues`} className={classes.issues}>
        {reasons.map((issue) => (
          <div key={issue.message}>{reasonText(issue)}</div>
        ))}
        {warnings.map(({ message }) => (
          <div key={message} data-tone="warn">
            {sentence(message)}
          </div>
        ))}
      </div>
    </label>
  );
}

interface TargetCardsProps {
  check: Check;
  value: string;
  recommended: string | undefined;
  onChange: (node: string) => void;
}

export function TargetCards({ check, value, recommended, onChange }: TargetCardsProps) {
  const { hosts: nodes } = useResources();
  const rank = (target: Target) => Number(!isSelectable(check, target));
  return (
    <Radio.Group label={t("Target node")} value={value} onChange={onChange}>
      <div className={classes.cards}>
        {check.targets
          .toSorted((a, b) => rank(a) - rank(b) || byName(a.node, b.node))
          .map((target) => (
            <TargetCard
              key={target.node}
              target={target}
              node={nodes.find(({ node }) => node === target.node)}
              selectable={isSelectable(check, target)}
              recommended={target.node === recommended && target.eligible && !target.warnings?.length}
            />
          ))}
      </div>
    </Radio.Group>
  );
}
