import { Button, Text, TextInput } from "@mantine/core";
import { IconArchive, IconScissors } from "@tabler/icons-react";

import { type Guest, guestAcl, guestLabel, useCan, useGet, useResources } from "@/api";
import { placePath, type StorageConfig } from "@/features/storage/storages";
import { t } from "@/i18n";
import { type Column, Empty, GuestLink, Loaded, openDialog, Panel, useUrlState } from "@/ui";

import { type Backup, type Entry, mayUse, newestFirst, subjectName } from "./backups";
import { BackupTable } from "./BackupTable";
import { PruneDialog } from "./PruneDialog";
import { describeRetention } from "./retention";

function Subject({ backup, guest }: { backup: Backup; guest?: Guest }) {
  const can = useCan();
  if (guest) return <GuestLink vmid={guest.vmid} tab="backups" />;
  const absent = backup.vmid !== undefined && (backup.former || can(guestAcl({ vmid: backup.vmid }), "VM.Audit"));
  return (
    <>
      {subjectName(backup)}
      {absent && (
        <Text size="xs" c="dimmed">
          {t("Not in this cluster")}
        </Text>
      )}
    </>
  );
}

/** All backups on a storage, including those of guests that do not exist here. */
export default function StorageBackups({ config, node }: { config: StorageConfig; node: string }) {
  const can = useCan();
  const source = { storage: config.storage, node, shared: config.shared === 1 };
  const query = useGet<Entry[]>(`${placePath(source)}/content`, { content: "backup" }, { poll: 30_000 });
  const [filter, setFilter] = useUrlState("q");
  const guests = new Map(useResources().guests.map((guest) => [`${guest.type}/${guest.vmid}`, guest]));
  const guestOf = ({ subtype, vmid, former }: Entry) => (former ? undefined : guests.get(`${subtype}/${vmid}`));
  const matches = (entry: Entry) => {
    const guest = guestOf(entry);
    const terms = [subjectName(entry), guest && guestLabel(guest), entry.notes, entry.volid].join(" ");
    return terms.toLowerCase().includes(filter.trim().toLowerCase());
  };
  const origin: Column<Backup> = {
    title: t("Guest"),
    sort: ({ vmid }) => vmid ?? 0,
    render: (backup) => <Subject backup={backup} guest={guestOf(backup)} />,
  };
  const entries = query.data ?? [];
  const controls = (
    <>
      <TextInput
        size="xs"
        type="search"
        aria-label={t("Filter by guest or notes")}
        placeholder={t("Filter by guest or notes")}
        value={filter}
        onChange={({ currentTarget }) => setFilter(currentTarget.value)}
      />
      {entries.some(({ vmid }) => mayUse(can, source.storage, vmid)) && (
        <Button
          variant="default"
          leftSection={<IconScissors size={15} aria-hidden />}
          onClick={() => openDialog(<PruneDialog {...{ source, entries }} retention={config["prune-backups"]} />)}
        >
          {t("Prune")}
        </Button>
      )}
    </>
  );
  const empty = filter ? (
    <Empty title={t("Nothing matches your search.")} />
  ) : (
    <Empty icon={IconArchive} title={t("No backups")}>
      {t("Create one on a guest's Backups tab, or with a backup job.")}{" "}
      {config.type !== "kopia" &&
        t("To move a guest from Proxmox VE, copy its archive into the storage's dump directory.")}
    </Empty>
  );
  return (
    <Panel title={t("Backups")} description={describeRetention(config["prune-backups"])} actions={controls} flush>
      <Loaded query={query}>
        {() => (
          <BackupTable
            backups={entries
              .filter(matches)
              .sort(newestFirst)
              .map((entry) => ({ ...entry, ...source }))}
            {...{ origin, empty }}
          />
        )}
      </Loaded>
    </Panel>
  );
}
