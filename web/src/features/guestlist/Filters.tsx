import { NativeSelect, TextInput } from "@mantine/core";
import { IconSearch } from "@tabler/icons-react";
import { useMemo } from "react";

import { byName, type Guest } from "@/api";
import { t } from "@/i18n";
import { useUrlState } from "@/ui";

import classes from "./guestlist.module.css";
import type { Filter } from "./rows";

/** The search and the filters, which are kept in the URL. */
export function useFilter(withNode: boolean) {
  const [q, setQ] = useUrlState("q");
  const [status, setStatus] = useUrlState("status");
  const [node, setNode] = useUrlState("node");
  const [pool, setPool] = useUrlState("pool");
  const [templates, setTemplates] = useUrlState("templates");
  const setters = { q: setQ, status: setStatus, node: setNode, pool: setPool, templates: setTemplates };
  const filter = useMemo<Filter>(
    () => ({ q, status, node: withNode ? node : "", pool, templates }),
    [q, status, node, pool, templates, withNode],
  );
  return {
    filter,
    setFilter: (name: keyof Filter, value: string) => setters[name](value),
    clearFilter: () => Object.values(setters).forEach((set) => set("")),
  };
}

interface FiltersProps {
  guests: Guest[];
  filter: Filter;
  onChange: (name: keyof Filter, value: string) => void;
  withNode: boolean;
}

type Option = [value: string, label: string];

function distinct(values: (string | undefined)[]): Option[] {
  return [...new Set(values)]
    .filter((value) => value !== undefined)
    .sort(byName)
    .map((value) => [value, value]);
}

export function Filters({ guests, filter, onChange, withNode }: FiltersProps) {
  const nodes = useMemo(() => distinct(guests.map((guest) => guest.node)), [guests]);
  const pools = useMemo(() => distinct(guests.map((guest) => guest.pool)), [guests]);
  const select = (name: keyof Filter, label: string, any: string, options: Option[]) => {
    const current = filter[name];
    // A value from the URL that no guest has must stay visible, because it explains the empty list.
    const missing: Option[] = current && !options.some(([value]) => value === current) ? [[current, current]] : [];
    return (
      <NativeSelect
        aria-label={label}
        value={current}
        data={[["", any], ...options, ...missing].map(([value = "", text = ""]) => ({ value, label: text }))}
        onChange={(event) => onChange(name, event.currentTarget.value)}
      />
    );
  };
  return (
    <div className={classes.filters} role="search" aria-label={t("Guests")}>
      <TextInput
        type="search"
        className={classes.search}
        aria-label={t("Filter guests")}
        placeholder={t("Filter by name, ID, tag, IP or MAC")}
        leftSection={<IconSearch size={15} aria-hidden />}
        autoComplete="off"
        spellCheck={false}
        value={filter.q}
        onChange={(event) => onChange("q", event.currentTarget.value)}
      />
      {select("status", t("Status"), t("Any status"), [
        ["running", t("Running")],
        ["paused", t("Paused")],
        ["stopped", t("Stopped")],
        ["unknown", t("Unknown")],
      ])}
      {withNode && select("node", t("Node"), t("All nodes"), nodes)}
      {(pools.length > 0 || filter.pool) && select("pool", t("Pool"), t("All pools"), pools)}
      {select("templates", t("Templates"), t("With templates"), [
        ["hide", t("Without templates")],
        ["only", t("Only templates")],
      ])}
    </div>
  );
}
