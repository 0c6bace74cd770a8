import { Checkbox, NativeSelect, PasswordInput, SimpleGrid, TextInput } from "@mantine/core";
import { useForm } from "@mantine/form";
import { useLocation } from "wouter";

import { ApiError, invalid, useResources } from "@/api";
import { t } from "@/i18n";
import {
  Advanced,
  ErrorNotice,
  FormDialog,
  href,
  LiveTaskProgress,
  Notice,
  notify,
  NumberInput,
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
  MissingChoices,
  SshKeysField,
  StartFields,
} from "./commonFields";
import { type ContainerDraft, containerFieldOf, launchContainer } from "./containerDraft";
import { ImageField } from "./ImageField";
import { awaitListed } from "./submit";
import { type ContainerPlan, useContainerPlan } from "./useContainerPlan";
import { useLaunch } from "./useLaunch";

interface Props {
  plan: ContainerPlan;
  input: Inputs<ContainerDraft>;
}

const twoColumns = { base: 1, xs: 2 };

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
      <BridgeFields
        input={input}
        withDhcp={plan.withDhcp}
        bridges={[...plan.bridges, { value: "", label: t("No NIC") }]}
      />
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
  const plan = useContainerPlan(form.values);
  const { launch, upid } = useLaunch();
  const { draft } = plan;
  const { guests } = useResources();
  const isOpen = useIsMounted();

  const submit = async () => {
    const problems = checkContainer(draft, guests);
    if (Object.keys(problems).length > 0) throw invalid(problems);
    const vmid = await launch(launchContainer(draft, Boolean(form.values.vmid))).catch((error: unknown) => {
      throw atFields(error);
    });
    if (!isOpen()) notify(t("Container {{vmid}} was created", { vmid }));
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
      <ImageField
        catalog={plan.catalog}
        stored={{ [t("Container templates")]: plan.templates }}
        {...section.input.text("ostemplate")}
      />
      <MainFields {...section} />
      <MissingChoices plan={plan} />
      <SshKeysField {...section} generates />
      <Advanced>
        <AdvancedFields {...section} typedId={form.values.vmid ?? ""} />
      </Advanced>
      {!draft.unprivileged && (
        <Notice tone="warn" title={t("Privileged container")}>
          {t("Root in this container can take over the node. Run only software that you trust.")}
        </Notice>
      )}
      <StartFields {...section} />
      {upid && <LiveTaskProgress upid={upid} poll={500} />}
      {plan.error && <ErrorNotice title={t("Cannot load the data")} error={plan.error} />}
    </FormDialog>
  );
}
