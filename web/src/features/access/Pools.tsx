import { Button, MultiSelect, TextInput } from "@mantine/core";
import { useForm } from "@mantine/form";
import { IconFolders } from "@tabler/icons-react";

import { api, path, useCan, useGet, useResources } from "@/api";
import { plural, t } from "@/i18n";
import {
  AddButton,
  confirm,
  DataTable,
  Empty,
  FormDialog,
  guestChoices,
  Loaded,
  openDialog,
  Panel,
  required,
  TextLink,
} from "@/ui";

import { quotaColumns, QuotaDialog, type PoolQuota } from "./Quotas";
import { SetupDialog } from "./SetupDialog";

interface Pool extends PoolQuota {
  comment?: string;
  network?: string;
  members?: { vmid?: number; storage?: string }[];
}

function usePool(poolid: string): Pool | undefined {
  return useGet<Pool[]>("/pools", { poolid }, { poll: 30_000 }).data?.[0];
}

const guestsOf = (pool?: Pool) => pool?.members?.flatMap(({ vmid }) => (vmid ? [String(vmid)] : [])) ?? [];
const storagesOf = (pool?: Pool) => [...new Set(pool?.members?.flatMap(({ storage }) => storage ?? []))];
const without = (list: string[], others: string[]) => list.filter((one) => !others.includes(one)).join(",");

function PoolDialog({ pool }: { pool?: Pool }) {
  const { guests, storages } = useResources();
  const form = useForm({
    initialValues: {
      poolid: pool?.poolid ?? "",
      comment: pool?.comment ?? "",
      vms: guestsOf(pool),
      storage: storagesOf(pool),
      created: Boolean(pool),
    },
    validate: { poolid: required },
  });
  const available = guests.filter((guest) => !guest.pool || guest.pool === form.values.poolid);
  return (
    <FormDialog
      title={pool ? t("Edit pool {{name}}", { name: pool.poolid }) : t("Create pool")}
      submitLabel={pool ? t("Save") : t("Create")}
      form={form}
      fieldFor={(error) => (error.kind === "exists" && !form.values.created ? "poolid" : undefined)}
      onSubmit={async ({ poolid, comment, vms, storage, created }) => {
        // This takes several requests. After a failure, a second attempt continues from the pool's real state.
        if (!created) await api.post("/pools", { poolid, comment });
        form.setFieldValue("created", true);
        const [now] = await api.get<Pool[]>("/pools", { poolid });
        const removed = {
          vms: without(
            guestsOf(pool).filter((id) => guestsOf(now).includes(id)),
            vms,
          ),
          storage: without(
            storagesOf(pool).filter((id) => storagesOf(now).includes(id)),
            storage,
          ),
        };
        await api.put("/pools", {
          poolid,
          comment,
          vms: without(vms, guestsOf(now)) || undefined,
          storage: without(storage, storagesOf(now)) || undefined,
        });
        if (removed.vms || removed.storage)
          await api.put("/pools", {
            poolid,
            vms: removed.vms || undefined,
            storage: removed.storage || undefined,
            delete: true,
          });
      }}
    >
      {!pool && (
        <TextInput data-autofocus label={t("Name")} disabled={form.values.created} {...form.getInputProps("poolid")} />
      )}
      <TextInput data-autofocus label={t("Comment")} {...form.getInputProps("comment")} />
      <MultiSelect
        label={t("Guests")}
        searchable
        limit={50}
        data={guestChoices(available)}
        {...form.getInputProps("vms")}
      />
      <MultiSelect
        label={t("Storage")}
        data={[...new Set(storages.map(({ storage }) => storage))]}
        {...form.getInputProps("storage")}
      />
    </FormDialog>
  );
}

function EditDialog({ poolid }: { poolid: string }) {
  const pool = usePool(poolid);
  return pool && <PoolDialog pool={pool} />;
}

function Members({ poolid }: { poolid: string }) {
  const pool = usePool(poolid);
  if (!pool) return null;
  return (
    <>
      <TextLink to={path`/guests?pool=${poolid}`}>
        {plural(guestsOf(pool).length, "{{count}} guest", "{{count}} guests")}
      </TextLink>
      {storagesOf(pool).map((storage) => `, ${storage}`)}
    </>
  );
}

export function Pools() {
  const query = useGet<Pool[]>("/pools", undefined, { poll: 30_000 });
  const can = useCan();
  const remove = ({ poolid }: Pool) =>
    confirm({
      title: t("Delete pool {{name}}?", { name: poolid }),
      message: t("The pool must be empty. Its permissions are deleted with it."),
      submitLabel: t("Delete"),
      danger: true,
      onConfirm: () => api.delete("/pools", { poolid }),
    });
  const tearDown = ({ poolid }: Pool) =>
    confirm({
      title: t("Tear down pool {{name}}?", { name: poolid }),
      message: t(
        "The pool and the pools inside it must have no guests. They are deleted with their quotas, their permissions and the networks that were created for them.",
      ),
      submitLabel: t("Tear down"),
      danger: true,
      onConfirm: () => api.delete("/sauh/pools/setup", { poolid }),
    });
  const actions = can.anywhere("Pool.Allocate") && (
    <>
      <Button variant="default" onClick={() => openDialog(<SetupDialog />)}>
        {t("Set up self-service")}
      </Button>
      <AddButton label={t("Create pool")} dialog={<PoolDialog />} />
    </>
  );
  return (
    <Panel title={t("Pools")} actions={actions} flush>
      <Loaded query={query}>
        {(pools) => (
          <DataTable
            label={t("Pools")}
            rows={pools}
            rowKey={({ poolid }) => poolid}
            actions={(pool) => {
              const hidden = !can(`/pool/${pool.poolid}`, "Pool.Allocate");
              const mayLimit = can(`/pool/${pool.poolid}`.replace(/\/[^/]+$/, ""), "Pool.Allocate");
              return [
                { label: t("Edit"), hidden, onClick: () => openDialog(<EditDialog poolid={pool.poolid} />) },
                { label: t("Set quota"), hidden: !mayLimit, onClick: () => openDialog(<QuotaDialog pool={pool} />) },
                { label: t("Tear down"), hidden: !mayLimit, danger: true, onClick: () => tearDown(pool) },
                { label: t("Delete"), hidden, danger: true, onClick: () => remove(pool) },
              ];
            }}
            empty={
              <Empty icon={IconFolders} title={t("No pools")}>
                {t("A pool collects guests and storages, so that one permission covers them all.")}
              </Empty>
            }
            columns={[
              { title: t("Name"), render: ({ poolid }) => poolid },
              { title: t("Members"), render: ({ poolid }) => <Members poolid={poolid} /> },
              ...(pools.some(({ network }) => network)
                ? [{ title: t("Network"), render: ({ network }: Pool) => network }]
                : []),
              ...(pools.some(({ limits }) => limits) ? quotaColumns(true) : []),
              { title: t("Comment"), render: ({ comment }) => comment, wide: true },
            ]}
          />
        )}
      </Loaded>
    </Panel>
  );
}
