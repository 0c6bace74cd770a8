import { SimpleGrid, Text } from "@mantine/core";
import { useForm, type UseFormReturnType } from "@mantine/form";

import { api, useGet } from "@/api";
import { t } from "@/i18n";
import { type Column, DataTable, formatBytes, FormDialog, Meter, noValue, NumberInput, Panel } from "@/ui";

const resources = ["guests", "cores", "memory", "disk"] as const;
type Resource = (typeof resources)[number];

export interface PoolQuota {
  poolid: string;
  /** Memory and disk are in bytes. */
  limits?: Partial<Record<Resource, number>>;
  usage?: Record<Resource, number>;
}

/** The limits in a form: sizes in GiB, and "" for no limit. */
export type LimitValues = Record<Resource, number | "">;

const isSize = (resource: Resource) => resource === "memory" || resource === "disk";
const nameOf = (resource: Resource) =>
  ({ guests: t("Guests"), cores: t("Cores"), memory: t("Memory"), disk: t("Disk") })[resource];

export function limitValues(limits: PoolQuota["limits"] = {}): LimitValues {
  const value = (resource: Resource) => {
    const limit = limits[resource];
    return limit === undefined ? "" : limit / (isSize(resource) ? 2 ** 30 : 1);
  };
  return { guests: value("guests"), cores: value("cores"), memory: value("memory"), disk: value("disk") };
}

/** Converts the limits to API parameters. An empty field is sent as `empty`: "unlimited", or omitted if undefined. */
export function limitParams(values: LimitValues, empty?: "unlimited") {
  const text = (resource: Resource) =>
    values[resource] === "" ? empty : `${values[resource]}${isSize(resource) ? "G" : ""}`;
  return Object.fromEntries(resources.map((resource) => [resource, text(resource)]));
}

export function LimitFields({ form }: { form: Pick<UseFormReturnType<LimitValues>, "getInputProps"> }) {
  return (
    <SimpleGrid cols={2}>
      {resources.map((resource) => (
        <NumberInput
          key={resource}
          data-autofocus
          label={isSize(resource) ? `${nameOf(resource)} (GiB)` : nameOf(resource)}
          placeholder={t("No limit")}
          allowDecimal={isSize(resource)}
          {...form.getInputProps(resource)}
        />
      ))}
    </SimpleGrid>
  );
}

export function QuotaDialog({ pool }: { pool: PoolQuota }) {
  const form = useForm({ initialValues: limitValues(pool.limits) });
  return (
    <FormDialog
      title={t("Quota of pool {{name}}", { name: pool.poolid })}
      submitLabel={t("Save")}
      form={form}
      onSubmit={(values) => api.put("/sauh/pools/quota", { poolid: pool.poolid, ...limitParams(values, "unlimited") })}
    >
      <Text size="sm">
        {t("Stopped guests count too. A limit below the current usage only refuses further growth.")}
      </Text>
      <LimitFields form={form} />
    </FormDialog>
  );
}

function Used({ pool, resource }: { pool: PoolQuota; resource: Resource }) {
  const [used, limit] = [pool.usage?.[resource], pool.limits?.[resource]];
  if (used === undefined) return noValue;
  const format = isSize(resource) ? formatBytes : String;
  if (limit === undefined) return format(used);
  return (
    <>
      <Text size="xs" mb={4}>
        {t("{{used}} of {{total}}", { used: format(used), total: format(limit) })}
      </Text>
      <Meter value={limit ? used / limit : 1} label={`${pool.poolid}: ${nameOf(resource)}`} />
    </>
  );
}

/** One usage column for each resource. With `wide`, the columns are hidden at phone width. */
export function quotaColumns(wide: boolean): Column<PoolQuota>[] {
  return resources.map((resource) => ({
    title: nameOf(resource),
    render: (pool) => <Used pool={pool} resource={resource} />,
    wide,
  }));
}

/** The usage of the pools with limits that the user can see. It is hidden if there are none. */
export default function QuotaPanel() {
  const pools = useGet<PoolQuota[]>("/pools").data?.filter(({ limits }) => limits) ?? [];
  if (pools.length === 0) return null;
  return (
    <Panel title={t("Quota")} flush>
      <DataTable
        label={t("Quota")}
        rows={pools}
        rowKey={({ poolid }) => poolid}
        empty={null}
        columns={[{ title: t("Pool"), render: ({ poolid }) => poolid }, ...quotaColumns(false)]}
      />
    </Panel>
  );
}
