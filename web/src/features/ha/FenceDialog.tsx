import { Checkbox, MultiSelect, NativeSelect, PasswordInput, SimpleGrid, TextInput } from "@mantine/core";
import { useForm } from "@mantine/form";

import { api, path, setOrDelete, splitList, useResources } from "@/api";
import type { HAFenceDevice } from "@/api/wire";
import { t } from "@/i18n";
import { Advanced, choices, FormDialog, required } from "@/ui";

export const devicePath = (id: string) => path`/sauh/ha/fence/methods/${id}`;

export function deviceTypes(): Record<string, string> {
  return { redfish: "Redfish", ipmi: "IPMI", ceph: t("Ceph blocklist") };
}

const common = ["user", "order", "delay", "timeout", "ask-timeout", "comment"];
const bmc = [...common, "node", "address", "uuid", "verify-gap"];
/** The text options of each type. */
const options: Record<string, string[]> = {
  redfish: [...bmc, "fingerprint", "system", "auth", "tls"],
  ipmi: [...bmc, "cipher"],
  ceph: [...common, "conf"],
};

interface FenceDialogProps {
  device?: HAFenceDevice;
  /** The existing devices, and the digest of their file. */
  devices: HAFenceDevice[];
  digest: string;
}

/** Creates a fence device, or edits the given one. The password can be replaced, but never read. */
export function FenceDialog({ device, devices, digest }: FenceDialogProps) {
  const { nodes, storages } = useResources();
  const before = device?.values ?? {};
  const unfenced = nodes.find(({ node }) => !devices.some(({ values }) => values?.node === node)) ?? nodes[0];
  const forBmc = (value: unknown, { type }: { type: string }) => (type === "ceph" ? null : required(value));
  const text = Object.fromEntries(
    Object.values(options).flatMap((keys) => keys.map((key) => [key, before[key] ?? ""])),
  );
  const form = useForm({
    initialValues: {
      method: device?.id ?? "",
      type: device?.type ?? "redfish",
      secret: "",
      storages: splitList(before.storages),
      nodes: splitList(before.nodes),
      disable: "disable" in before && before.disable !== "0",
      text: { ...text, node: before.node ?? unfenced?.node ?? "" } as Record<string, string>,
    },
    validate: {
      // The API would overwrite a device of the same name.
      method: (id) =>
        !device && devices.some((one) => one.id === id.trim()) ? t("A device with this name exists.") : required(id),
      text: { address: forBmc, user: forBmc },
      secret: (secret, values) => (device ? null : forBmc(secret, values)),
      storages: (list, { type }) => (type === "ceph" ? required(list) : null),
    },
  });
  const { type } = form.values;
  const has = (key: string) => options[type]?.includes(key);
  const input = (key: string, label: string, description?: string) =>
    has(key) && <TextInput {...{ label, description }} autoComplete="off" {...form.getInputProps(`text.${key}`)} />;
  const select = (key: string, label: string, data: (string | { value: string; label: string })[]) =>
    has(key) && <NativeSelect {...{ label, data }} {...form.getInputProps(`text.${key}`)} />;
  const save = (values: typeof form.values) => {
    const own: Record<string, string> = { disable: values.disable ? "1" : "" };
    for (const key of options[type] ?? []) own[key] = values.text[key]?.trim() ?? "";
    if (type === "ceph") Object.assign(own, { storages: values.storages.join(","), nodes: values.nodes.join(",") });
    const secret = (type !== "ceph" && values.secret) || undefined;
    return api.put(devicePath(values.method.trim()), { ...setOrDelete(own, before), type, secret, digest });
  };
  const rbd = new Set(storages.filter((one) => one.plugintype === "rbd").map((one) => one.storage));
  return (
    <FormDialog
      title={device ? t("Edit fence device {{name}}", { name: device.id }) : t("Add fence device")}
      submitLabel={device ? t("Save") : t("Add")}
      size="lg"
      form={form}
      fields={{ ...Object.fromEntries(Object.keys(text).map((key) => [key, `text.${key}`])), name: "method" }}
      onSubmit={save}
    >
      <SimpleGrid cols={{ base: 1, xs: 2 }}>
        {!device && (
          <>
            <TextInput data-autofocus label={t("Name")} {...form.getInputProps("method")} />
            <NativeSelect label={t("Type")} data={choices(deviceTypes())} {...form.getInputProps("type")} />
          </>
        )}
        {select(
          "node",
          t("Node"),
          nodes.map(({ node }) => node),
        )}
        {input("address", t("BMC address"), t("A host name or IP address, with an optional port."))}
        {type === "ceph" ? (
          <>
            <MultiSelect
              label={t("Ceph storages")}
              nothingFoundMessage={t("Add a Ceph storage first.")}
              data={[...rbd]}
              {...form.getInputProps("storages")}
            />
            <MultiSelect
              label={t("Nodes")}
              description={t("Empty means all nodes.")}
              data={nodes.map(({ node }) => node)}
              {...form.getInputProps("nodes")}
            />
            {input("user", t("User"), t("The default is admin."))}
          </>
        ) : (
          <>
            {input("user", t("User"), t("A BMC user with the Operator role."))}
            <PasswordInput
              label={t("Password")}
              description={device ? t("Leave it empty to keep the password.") : t("It cannot be read back.")}
              autoComplete="new-password"
              {...form.getInputProps("secret")}
            />
          </>
        )}
      </SimpleGrid>
      {input("fingerprint", t("Certificate fingerprint"), t("The SHA-256 fingerprint of the BMC's certificate."))}
      {input("comment", t("Comment"))}
      <Checkbox label={t("Disable this device")} {...form.getInputProps("disable", { type: "checkbox" })} />
      <Advanced>
        <SimpleGrid cols={{ base: 1, xs: 2 }}>
          {input("uuid", t("System UUID"), t("Only if the BMC reports another UUID than the node."))}
          {input("verify-gap", t("Verification time (s)"), t("How long the BMC must report that the power is off."))}
          {input("system", t("System path"), t("Only if the BMC has several systems."))}
          {select("auth", t("Authentication"), [
            { value: "", label: t("With each request") },
            { value: "session", label: t("Session") },
          ])}
          {select("tls", t("TLS key exchange"), [
            { value: "", label: t("Modern only") },
            { value: "legacy", label: t("Also RSA, for old BMCs") },
          ])}
          {select("cipher", t("Cipher suite"), [{ value: "", label: t("17, then 3") }, "17", "3"])}
          {input("conf", t("Ceph configuration file"), t("The default is /etc/ceph/ceph.conf."))}
          {input("order", t("Order"), t("Devices with a higher number follow if the others fail."))}
          {input("delay", t("Delay before fencing (s)"))}
          {input("timeout", t("Fencing timeout (s)"))}
          {input("ask-timeout", t("Status query timeout (s)"))}
        </SimpleGrid>
      </Advanced>
    </FormDialog>
  );
}
