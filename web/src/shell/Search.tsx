import { Text, TextInput } from "@mantine/core";
import { type Icon, IconDatabase, IconSearch, IconServer2 } from "@tabler/icons-react";
import { type KeyboardEvent, useMemo, useState } from "react";
import { useLocation } from "wouter";

import { guestLabel, splitList, useGuestAddresses, useResources } from "@/api";
import { t } from "@/i18n";
import { Dialog, guestIcon, href, useCloseDialog } from "@/ui";

import { useSections } from "./sections";
import classes from "./shell.module.css";

interface Entry {
  href: string;
  label: string;
  icon: Icon;
  detail?: string;
  /** Lower-case values that the entry is found by. */
  terms: string[];
}

const mostResults = 12;

function useEntries(): Entry[] {
  const { guests, nodes, storages } = useResources();
  const addresses = useGuestAddresses().data;
  const resources = useMemo(() => {
    const byGuest = new Map(addresses?.map((one) => [one.vmid, one]));
    const entry = (to: string, label: string, icon: Icon, detail: string, terms: string[]) => ({
      ...{ href: to, label, icon, detail },
      terms: terms.map((term) => term.toLowerCase()),
    });
    return [
      ...guests.map((guest) => {
        const { ips = [], macs = [] } = byGuest.get(guest.vmid) ?? {};
        const terms = [guest.name, String(guest.vmid), ...splitList(guest.tags), ...ips, ...macs];
        const detail = [ips[0], guest.node].filter(Boolean).join(" · ");
        return entry(href.guest(guest.vmid), guestLabel(guest), guestIcon(guest), detail, terms);
      }),
      ...nodes.map(({ node }) => entry(href.node(node), node, IconServer2, t("Node"), [node])),
      ...[...new Set(storages.map(({ storage }) => storage))].map((name) =>
        entry(href.storage(name), name, IconDatabase, t("Storage"), [name]),
      ),
    ];
  }, [guests, nodes, storages, addresses]);
  const pages = useSections().map((section) => ({ ...section, terms: [section.label.toLowerCase(), section.href] }));
  return [...pages, ...resources];
}

/** Entries that contain every word. Those with an exact match come first, so that 10.0.0.1 is not below 10.0.0.10. */
function find(entries: Entry[], text: string): Entry[] {
  const words = text.toLowerCase().split(/\s+/).filter(Boolean);
  const found = entries.filter(({ terms }) => words.every((word) => terms.some((term) => term.includes(word))));
  const exact = ({ terms }: Entry) => Number(words.some((word) => terms.includes(word)));
  return found.sort((a, b) => exact(b) - exact(a)).slice(0, mostResults);
}

export function Search() {
  const [text, setText] = useState("");
  const [chosen, setChosen] = useState(0);
  const results = find(useEntries(), text);
  const [, navigate] = useLocation();
  const close = useCloseDialog();
  const open = (entry: Entry | undefined) => {
    if (!entry) return;
    close();
    navigate(entry.href);
  };
  const onKeyDown = (event: KeyboardEvent) => {
    const step = { ArrowDown: 1, ArrowUp: -1, Enter: 0 }[event.key];
    if (step === undefined) return;
    event.preventDefault();
    if (step === 0) open(results[chosen]);
    else setChosen((chosen + step + results.length) % Math.max(results.length, 1));
  };
  return (
    <Dialog title={t("Search")} size="lg">
      <TextInput
        data-autofocus
        role="combobox"
        aria-label={t("Search by name, ID, tag, IP or MAC")}
        aria-expanded={results.length > 0}
        aria-controls="search-results"
        aria-activedescendant={results[chosen] && `search-result-${chosen}`}
        placeholder={t("Search by name, ID, tag, IP or MAC")}
        leftSection={<IconSearch size={16} aria-hidden />}
        autoComplete="off"
        value={text}
        onChange={(event) => {
          setText(event.currentTarget.value);
          setChosen(0);
        }}
        onKeyDown={onKeyDown}
      />
      <div id="search-results" role="listbox" aria-label={t("Results")} hidden={results.length === 0}>
        {results.map((entry, index) => (
          // oxlint-disable-next-line jsx-a11y/click-events-have-key-events -- the input handles the keys
          <div
            key={entry.href}
            id={`search-result-${index}`}
            role="option"
            tabIndex={-1}
            aria-selected={index === chosen}
            className={`${classes.item} ${classes.result}`}
            onClick={() => open(entry)}
          >
            <entry.icon size={16} stroke={1.75} aria-hidden />
            <span className={classes.name}>{entry.label}</span>
            <small>{entry.detail}</small>
          </div>
        ))}
      </div>
      {results.length === 0 && (
        <Text size="sm" c="dimmed" ta="center" py="md" role="status">
          {t("Nothing matches your search.")}
        </Text>
      )}
    </Dialog>
  );
}
