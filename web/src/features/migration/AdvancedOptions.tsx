import { NativeSelect, SimpleGrid, TextInput } from "@mantine/core";
import type { UseFormReturnType } from "@mantine/form";

import { type Params, useIsRoot } from "@/api";
import { t } from "@/i18n";
import { Advanced, NumberInput } from "@/ui";
import { BandwidthInput } from "@/ui/BandwidthInput";

/** An empty value leaves the setting to the guest's options and the cluster's defaults. */
export interface Options {
  targetstorage: string;
  /** KiB/s. */
  bwlimit: number | string;
  /** Milliseconds. */
  downtime: number | string;
  convergence: string;
  migration_type: string;
  migration_network: string;
  /** Seconds that a container has to shut down. */
  timeout: number | string;
}

export const noOptions: Options = {
  targetstorage: "",
  bwlimit: "",
  downtime: "",
  convergence: "",
  migration_type: "",
  migration_network: "",
  timeout: "",
};

export function validateDowntime(value: number | string): string | null {
  return value === "" || (Number(value) >= 1 && Number(value) <= 60_000) ? null : t("Enter 1 to 60,000 ms.");
}

export function optionParams(values: Options): Params {
  return {
    targetstorage: values.targetstorage || undefined,
    bwlimit: values.bwlimit === "" ? undefined : values.bwlimit,
    downtime: values.downtime === "" ? undefined : Number(values.downtime) / 1000,
    convergence: values.convergence || undefined,
    migration_type: values.migration_type || undefined,
    migration_network: values.migration_network.trim() || undefined,
    timeout: values.timeout || undefined,
  };
}

interface Props {
  form: UseFormReturnType<Options>;
  live: boolean;
  restart: boolean;
}

export function AdvancedOptions({ form, live, restart }: Props) {
  const root = useIsRoot();
  const clusterDefault = { value: "", label: t("Cluster default") };
  const convergenceHelp: Record<string, string> = {
    throttle: t("Slows the vCPUs until the copy can finish."),
    postcopy: t("Resumes the guest on the target early. If either node then fails, the guest restarts."),
    none: t("Keeps copying at full speed, and gives up after 10 minutes or more."),
  };
  return (
    <Advanced>
      <SimpleGrid cols={{ base: 1, xs: 2 }}>
        <BandwidthInput
          unit="KiB"
          label={t("Bandwidth limit (MiB/s)")}
          description={t("0 means no limit.")}
          placeholder={t("Cluster default")}
          {...form.getInputProps("bwlimit")}
        />
        {restart && (
          <NumberInput
            label={t("Shutdown timeout (s)")}
            description={t("How long the container may take to shut down.")}
            placeholder="180"
            {...form.getInputProps("timeout")}
          />
        )}
        {live && (
          <>
            <NumberInput
              label={t("Downtime limit (ms)")}
              description={t("How long the guest may be paused for the last round.")}
              placeholder={t("Guest default")}
              {...form.getInputProps("downtime")}
            />
            <NativeSelect
              label={t("If guest memory changes too fast")}
              description={convergenceHelp[form.values.convergence]}
              data={[
                clusterDefault,
                { value: "throttle", label: t("Throttle the guest") },
                { value: "postcopy", label: t("Switch to post-copy") },
                { value: "none", label: t("Wait") },
              ]}
              {...form.getInputProps("convergence")}
            />
          </>
        )}
        {live && root && (
          <>
            <NativeSelect
              label={t("Encryption")}
              data={[
                clusterDefault,
                { value: "secure", label: t("Encrypted") },
                { value: "insecure", label: t("Not encrypted") },
              ]}
              {...form.getInputProps("migration_type")}
            />
            <TextInput
              label={t("Migration network")}
              description={t("A network such as 10.10.3.0/24.")}
              placeholder={t("Cluster default")}
              {...form.getInputProps("migration_network")}
            />
          </>
        )}
      </SimpleGrid>
    </Advanced>
  );
}
