import { NativeSelect, TextInput } from "@mantine/core";
import { IconSearch } from "@tabler/icons-react";
import { memo, useCallback, useMemo } from "react";
import { useSearchParams } from "wouter";

import { byName, type Guest, isContainer } from "@/api";
import { t } from "@/i18n";

import classes from "./guestlist.module.css";
import type { Filter } from "./rows";

const noFilter: Filter = { q: "", type: "", status: "", node: "", pool: "", templates: "" };

/** The search and the filters, which are kept in the URL. */
export function useFilter(withNode: boolean) {
  const [params, setParams] = useSearchParams();
  const filter = useMemo<Filter>(() => {
    const get = (name: keyof Filter) => params.get(name) ?? "";
    const node = withNode ? get("node") : "";
    return {
      q: get("q"),
      type: get("type"),
      status: get("status"),
      node,
      pool: get("pool"),
      templates: get("templates"),
    };
  }, [params, withNode]);
  const change = useCallback(
    (changes: Partial<Filter>) => {
      const next = new URLSearchParams(location.search);
      for (const [name, value] of Object.entries(changes)) {
        if (value) next.set(name, value);
        else next.delete(name);
      }
      setParams(next, { replace: true });
    },
    [setParams],
  );
  const setFilter = useCallback((name: keyof Filter, value: string) => change({ [name]: value }), [change]);
  return { filter, setFilter, clearFilter: () => change(noFilter) };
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

interface ChoiceProps {
  label: string;
  /** The first option, which matches every guest. */
  any: string;
  options: Option[];
  value: string;
  name: keyof Filter;
  onChange: FiltersProps["onChange"];
}

function Choice({ label, any, options, value, name, onChange }: ChoiceProps) {
  // A value from the URL that no guest has must stay visible, because it explains the empty list.
  const missing: Option[] = value && !options.some(([one]) => one === value) ? [[value, value]] : [];
  const all: Option[] = [["", any], ...options, ...missing];
  return (
    <NativeSelect
      aria-label={label}
      value={value}
      data={all.map(([one, text]) => ({ value: one, label: text }))}
      onChange={(event) => onChange(name, event.currentTarget.value)}
    />
  );
}

/** Memoized, so that a keystroke in the search field does not render it again. */
const Choices = memo(function Choices(props: Omit<FiltersProps, "filter"> & Omit<Filter, "q">) {
  const { guests, withNode, onChange } = props;
  const pools = distinct(guests.map((guest) => guest.pool));
  const choice = (name: Exclude<keyof Filter, "q">, label: string, any: string, options: Option[]) => (
    <Choice {...{ name, label, any, options, onChange }} value={props[name]} />
  );
  return (
    <>
      {(guests.some(isContainer) || props.type) &&
        choice("type", t("Type"), t("All types"), [
          ["qemu", t("VMs")],
          ["lxc", t("Containers")],
        ])}
      {choice("status", t("Status"), t("Any status"), [
        ["running", t("Running")],
        ["paused", t("Paused")],
        ["stopped", t("Stopped")],
        ["unknown", t("Unknown")],
      ])}
      {withNode && choice("node", t("Node"), t("All nodes"), distinct(guests.map((guest) => guest.node)))}
      {(pools.length > 0 || props.pool) && choice("pool", t("Pool"), t("All pools"), pools)}
      {choice("templates", t("Templates"), t("With templates"), [
        ["hide", t("Without templates")],
        ["only", t("Only templates")],
      ])}
    </>
  );
});

export function Filters({ filter: { q, ...chosen }, ...props }: FiltersProps) {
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
        value={q}
        onChange={(event) => props.onChange("q", event.currentTarget.value)}
      />
      <Choices {...props} {...chosen} />
    </div>
  );
}
