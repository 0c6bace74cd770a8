import { useSession } from "@/api";
import type { HAStatus } from "@/api/wire";
import { language, plural, t } from "@/i18n";
import { noValue, Stat, TextLink } from "@/ui";

/** How many nodes may fail at once. */
export function Tolerance({ ha }: { ha?: HAStatus }) {
  const { quorate } = useSession();
  const label = t("Failure tolerance");
  if (!quorate) {
    return (
      <Stat label={label} value={t("None")} tone="bad">
        {t("HA recovers no guests without quorum.")}
      </Stat>
    );
  }
  if (!ha?.tolerance) return <Stat label={label} value={noValue} />;
  if (ha.disarm) {
    return (
      <Stat label={label} value={t("HA is disarmed")} tone="warn">
        {t("No guest is recovered if its node fails.")} <TextLink to="/ha">{t("Details")}</TextLink>
      </Stat>
    );
  }
  const { nodes, exact, quorum, failed = [], lost = [], wanted = 0 } = ha.tolerance;
  const count = nodes === 0 ? t("None") : plural(nodes, "{{count}} node", "{{count}} nodes");
  let reason = t("Larger failures were not checked.");
  if (lost.length > 0) {
    reason = plural(
      lost.length,
      "Losing {{nodes}} would leave {{count}} HA guest without a node.",
      "Losing {{nodes}} would leave {{count}} HA guests without a node.",
      { nodes: new Intl.ListFormat(language()).format(failed) },
    );
    if (quorum) reason += ` ${t("That many failures would also break quorum.")}`;
  } else if (quorum || exact) {
    reason =
      nodes === 0
        ? t("The next node failure would break quorum.")
        : t("All HA guests would be recovered. Losing {{n}} nodes would break quorum.", { n: nodes + 1 });
  }
  if (quorum) reason += ` ${t("HA guests on the remaining nodes would then freeze.")}`;
  return (
    <Stat
      label={label}
      value={exact || nodes === 0 ? count : t("At least {{nodes}}", { nodes: count })}
      tone={nodes < Math.max(wanted, 1) ? "warn" : undefined}
    >
      {reason} {nodes < wanted && `${t("The configured target is {{wanted}}.", { wanted })} `}
      <TextLink to={`/ha/what-if${failed.length > 0 ? `?nodes=${encodeURIComponent(failed.join(","))}` : ""}`}>
        {t("What if?")}
      </TextLink>
    </Stat>
  );
}
