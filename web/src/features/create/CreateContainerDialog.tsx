import { Checkbox, NativeSelect, PasswordInput, Select, SimpleGrid, TextInput } from "@mantine/core";
import { useForm } from "@mantine/form";
import { useState } from "react";
import { useLocation } from "wouter";

import { ApiError, invalid, useResources, waitTask } from "@/api";
import { t } from "@/i18n";
import {
  Advanced,
  ErrorNotice,
  FormDialog,
  href,
  Notice,
  notify,
  notifyError,
  NumberInput,
  TextLink,
  useIsMounted,
} from "@/ui";

import { bind, type Inputs } from "./bind";
import { checkContainer } from "./check";
import {
  AddressFields,
  AddressingField,
  BridgeFields,
  DnsField,
  IdentityFields,
  SshKeysField,
  StartFields,
  StorageLink,
} from "./commonFields";
import { type ContainerDraft, containerFieldOf, newContainer } from "./containerDraft";
import { awaitListed, createContainer, createdDespite } from "./submit";
import { type ContainerPlan, useContainerPlan } from "./useContainerPlan";

interface Props {
  plan: ContainerPlan;
  input: Inputs<ContainerDraft>;
}

const twoColumns = { base: 1, xs: 2 };

function NoTemplates({ plan }: Pick<Props, "plan">) {
  const [storage] = plan.templates.storages;
  return (
    <Notice title={t("No container templates yet")}>
      {storage
        ? t("Upload one to a storage, or let the storage download it from a URL.")
        : t("First allow container templates on a storage.")}{" "}
      {storage ? <StorageLink storage={storage} /> : <TextLink to="/storage">{t("Open the storage list")}</TextLink>}
    </Notice>
  );
}

function TemplateField({ plan, input }: Props) {
  const { files, loading, error } = plan.templates;
  return (
    <>
      <Select
        label={t("Template")}
        placeholder={loading ? t("Loading") : t("Select a template")}
        searchable
        nothingFoundMessage={files.length > 0 && t("Nothing matches your search.")}
        data={files.map(({ value, label }) => ({ value, label }))}
        {...input.text("ostemplate")}
        value={plan.draft.ostemplate || null}
      />
      {error && <ErrorNotice title={t("Cannot list all templates")} error={error} />}
      {!loading && !error && files.length === 0 && <NoTemplates plan={plan} />}
    </>
  );
}

function MainFields({ plan, input }: Props) {
  const { bridge, addressing } = plan.draft;
  return (
    <SimpleGrid cols={twoColumns}>
      <TextInput
        data-autofocus
        label={t("Hostname")}
        placeholder={t("Optional")}
        autoComplete="off"
        {...input.text("hostname")}
      />
      <NativeSelect label={t("Node")} data={plan.nodes} {...input.text("node")} />
      <SimpleGrid cols={2}>
        <NumberInput label={t("CPU cores")} placeholder={t("All")} {...input.text("cores")} />
        <NumberInput label={t("Disk size (GiB)")} allowDecimal {...input.text("size")} />
      </SimpleGrid>
      <NativeSelect
        label={t("Storage")}
        data={plan.storages.map(({ value, label }) => ({ value, label }))}
        {...input.text("storage")}
      />
      <SimpleGrid cols={2}>
        <NumberInput label={t("Memory (MiB)")} {...input.text("memory")} />
        <NumberInput label={t("Swap (MiB)")} {...input.text("swap")} />
      </SimpleGrid>
      <PasswordInput
        label={t("Root password")}
        placeholder={t("None")}
        autoComplete="new-password"
        {...input.text("password")}
      />
      <BridgeFields input={input} bridges={[...plan.bridges, { value: "", label: t("No NIC") }]} />
      {bridge !== "" && <AddressingField input={input} />}
      {bridge !== "" && addressing === "static" && <AddressFields input={input} />}
    </SimpleGrid>
  );
}

function AdvancedFields({ plan, input, typedId }: Props & { typedId: string }) {
  return (
    <SimpleGrid cols={twoColumns}>
      <IdentityFields {...{ plan, input, typedId }} idLabel={t("Container ID")} />
      <DnsField input={input} />
      <TextInput label={t("Search domain")} placeholder={t("Optional")} {...input.text("searchdomain")} />
      <Checkbox
        label="Nesting"
        description={t("Allows nested containers. systemd needs it to sandbox services.")}
        {...input.flag("nesting")}
      />
      {plan.root && (
        <Checkbox
          label={t("Unprivileged")}
          description={t("Root in the container is an ordinary user on the node.")}
          {...input.flag("unprivileged")}
        />
      )}
    </SimpleGrid>
  );
}

function atFields(error: unknown): unknown {
  if (!(error instanceof ApiError)) return error;
  const byParam = error.kind === "exists" ? { vmid: error.message } : error.fields;
  const located = Object.entries(byParam).map(([param, text]) => [containerFieldOf(param, text), text] as const);
  return located.length > 0 ? invalid(Object.fromEntries(located)) : error;
}

export default function CreateContainerDialog() {
  const [, navigate] = useLocation();
  const form = useForm<Partial<ContainerDraft>>({ initialValues: {} });
  // The default ID and node change as the cluster does, but not for a container that is being created.
  const [fixed, setFixed] = useState<Pick<ContainerDraft, "vmid" | "node">>();
  const plan = useContainerPlan({ ...form.values, ...fixed });
  const { draft } = plan;
  const { guests } = useResources();
  const isOpen = useIsMounted();

  const submit = async () => {
    const problems = checkContainer(draft, guests);
    if (Object.keys(problems).length > 0) throw invalid(problems);
    const { vmid, node } = draft;
    setFixed({ vmid, node });
    try {
      await waitTask(createContainer(node, newContainer(draft)));
      if (!isOpen()) notify(t("Container {{vmid}} was created", { vmid }));
    } catch (error) {
      if (!createdDespite(error)) {
        setFixed(undefined);
        throw atFields(error);
      }
      notifyError(t("Container {{vmid}} was created, but its setup is incomplete", { vmid }), error);
    }
    if (isOpen()) await awaitListed(Number(vmid));
    if (isOpen()) navigate(href.guest(vmid));
  };

  const section = { plan, input: bind(form, draft) };
  return (
    <FormDialog
      title={t("Create container")}
      size="lg"
      submitLabel={t("Create")}
      form={form}
      disabled={plan.loading}
      onSubmit={submit}
    >
      <TemplateField {...section} />
      <MainFields {...section} />
      <SshKeysField {...section} />
      <Advanced>
        <AdvancedFields {...section} typedId={form.values.vmid ?? ""} />
      </Advanced>
      {!draft.unprivileged && (
        <Notice tone="warn" title={t("Privileged container")}>
          {t("Root in this container can take over the node. Run only software that you trust.")}
        </Notice>
      )}
      <StartFields {...section} />
      {plan.error && <ErrorNotice title={t("Cannot load the data")} error={plan.error} />}
    </FormDialog>
  );
}
