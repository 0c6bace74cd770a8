import { useForm } from "@mantine/form";
import { useState } from "react";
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
  notifyError,
  useIsMounted,
} from "@/ui";

import { bind } from "./bind";
import { check } from "./check";
import { CloudInitFields } from "./CloudInitFields";
import { MissingChoices, StartFields } from "./commonFields";
import { type Draft, fieldOf, launchVm } from "./draft";
import { AdvancedFields, MachineFields } from "./MachineFields";
import { SourceFields } from "./SourceFields";
import { awaitListed, create, existsAfterFailure, finish, withUserData } from "./submit";
import { useLaunch } from "./useLaunch";
import { usePlan } from "./usePlan";

export default function CreateDialog() {
  const [, navigate] = useLocation();
  const form = useForm<Partial<Draft>>({ initialValues: {} });
  // The default ID and node follow the cluster's state, but are frozen once the creation has started.
  const [fixed, setFixed] = useState<Pick<Draft, "vmid" | "node">>();
  const [created, setCreated] = useState(false);
  const [working, setWorking] = useState(false);

  const plan = usePlan({ ...form.values, ...fixed });
  const { draft } = plan;
  const { guests } = useResources();
  const isOpen = useIsMounted();
  const { launch, upid } = useLaunch();

  const atFields = (error: unknown) => {
    if (!(error instanceof ApiError)) return error;
    const byParam = error.kind === "exists" && !created ? { vmid: error.message } : error.fields;
    const located = Object.entries(byParam).map(([param, text]) => [fieldOf(param, text, draft), text] as const);

    return located.length > 0 ? invalid(Object.fromEntries(located)) : error;
  };

  const submit = async () => {
    const problems = check(plan, created ? [] : guests);
    if (Object.keys(problems).length > 0) throw invalid(problems);
    const { node } = draft;
    let { vmid } = draft;
    let exists = created;
    setFixed({ vmid, node });
    setWorking(true);
    try {
      if (draft.source === "cloud") vmid = await launch(launchVm(await withUserData(plan), Boolean(form.values.vmid)));
      else if (!exists) await create(plan);
      exists = true;
      await finish(plan);
      if (!isOpen()) notify(t("VM {{vmid}} was created", { vmid }));
    } catch (error) {
      exists ||= existsAfterFailure(error);
      // A clone gets its settings in a second request, which the user can correct and repeat.
      if (isOpen() && (!exists || draft.source === "template")) {
        setCreated(exists);
        if (!exists) setFixed(undefined);
        throw atFields(error);
      }
      notifyError(exists ? t("VM {{vmid}} was created, but its setup is incomplete", { vmid }) : t("Create VM"), error);
    } finally {
      setWorking(false);
    }
    if (isOpen()) await awaitListed(Number(vmid));
    if (isOpen()) navigate(href.guest(vmid));
  };

  const section = { plan, input: bind(form, draft), created };
  return (
    <FormDialog
      title={t("Create VM")}
      size="lg"
      submitLabel={created ? t("Apply settings") : t("Create")}
      form={form}
      disabled={plan.loading}
      onSubmit={submit}
    >
      {created && (
        <Notice tone="warn" title={t("VM {{vmid}} was created, but its setup is incomplete", { vmid: draft.vmid })}>
          {t("It still has some of the template's settings. Correct the error and apply the settings again.")}
        </Notice>
      )}
      <SourceFields {...section} />
      <MachineFields {...section} />
      <MissingChoices plan={plan} />
      {plan.cloudInit && <CloudInitFields {...section} />}
      <Advanced>
        <AdvancedFields {...section} typedId={form.values.vmid ?? ""} />
      </Advanced>
      <StartFields {...section} />
      {plan.error && <ErrorNotice title={t("Cannot load the data")} error={plan.error} />}
      {upid && <LiveTaskProgress upid={upid} poll={500} />}
      {working && draft.source === "template" && (
        <Notice>{t("Preparing the disk. Keep this browser tab open until the guest is set up.")}</Notice>
      )}
    </FormDialog>
  );
}
