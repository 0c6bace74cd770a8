import { Button, Group } from "@mantine/core";
import { IconDeviceDesktop, IconSearch } from "@tabler/icons-react";
import { lazy, useMemo, useState } from "react";

import { useCan, useGuestAddresses, useResources } from "@/api";
import { t } from "@/i18n";
import { Empty, Loaded, Notice, errorText, openDialog, useUrlState } from "@/ui";

import { BulkBar } from "./BulkBar";
import { Filters, useFilter } from "./Filters";
import classes from "./guestlist.module.css";
import { GuestTable } from "./GuestTable";
import { filterRows, nextSort, parseSort, sortRows, toRows } from "./rows";
import { noSelection } from "./selection";

const CreateContainerDialog = lazy(() => import("@/features/create/CreateContainerDialog"));
const CreateDialog = lazy(() => import("@/features/create/CreateDialog"));

function NoGuests({ node }: { node?: string }) {
  const mayCreate = useCan().anywhere("VM.Allocate");
  const create = (
    <Group gap="xs" justify="center">
      <Button variant="default" onClick={() => openDialog(<CreateDialog />)}>
        {t("Create VM")}
      </Button>
      <Button variant="default" onClick={() => openDialog(<CreateContainerDialog />)}>
        {t("Create container")}
      </Button>
    </Group>
  );
  return (
    <Empty
      icon={IconDeviceDesktop}
      title={node ? t("No guests on this node") : t("No guests")}
      action={mayCreate && create}
    >
      {mayCreate
        ? t("Create a virtual machine from an ISO or a cloud image, or a container from a template.")
        : t("Guests appear here when you have permission to see them.")}
    </Empty>
  );
}

/** The guests of the cluster or of one node, with search, filters and bulk actions. */
export function GuestList({ node }: { node?: string }) {
  const { guests, query } = useResources();
  const addresses = useGuestAddresses();
  const can = useCan();
  const { filter, setFilter, clearFilter } = useFilter(node === undefined);
  const [order, setOrder] = useUrlState("sort", "id");
  const [selection, setSelection] = useState(noSelection);

  const sort = useMemo(() => parseSort(order), [order]);
  const own = useMemo(() => guests.filter((guest) => node === undefined || guest.node === node), [guests, node]);
  const all = useMemo(() => toRows(own, addresses.data), [own, addresses.data]);
  // Sorting comes first, so that a keystroke only filters.
  const sorted = useMemo(() => sortRows(all, sort), [all, sort]);
  const rows = useMemo(() => filterRows(sorted, filter), [sorted, filter]);
  // An action never applies to a guest that the filter hides.
  const selected = rows.map(({ guest }) => guest).filter(({ vmid }) => selection.ids.has(vmid));

  const list = (
    <>
      <Filters guests={own} filter={filter} onChange={setFilter} withNode={node === undefined} />
      <BulkBar shown={rows.length} total={all.length} selected={selected} onClear={() => setSelection(noSelection)} />
      {rows.length > 0 ? (
        <GuestTable
          rows={rows}
          view={JSON.stringify([filter, order])}
          withNode={node === undefined}
          sort={sort}
          onSort={(column) => setOrder(nextSort(sort, column))}
          selection={can.anywhere("VM.PowerMgmt", "VM.Migrate") ? selection : undefined}
          selectedCount={selected.length}
          onSelection={setSelection}
        />
      ) : (
        <Empty
          icon={IconSearch}
          title={t("No guests match")}
          action={
            <Button variant="default" onClick={clearFilter}>
              {t("Clear search and filters")}
            </Button>
          }
        />
      )}
    </>
  );
  return (
    <Loaded query={query}>
      {() => (
        <>
          {addresses.isError && addresses.error.status !== 0 && (
            <Notice tone="warn" title={t("Cannot load the IP addresses")}>
              {errorText(addresses.error)}
            </Notice>
          )}
          <div className={classes.list} data-empty={all.length === 0 || undefined}>
            {all.length === 0 ? <NoGuests node={node} /> : list}
          </div>
        </>
      )}
    </Loaded>
  );
}
