import { Text } from "@mantine/core";
import { useForm } from "@mantine/form";
import { useQuery } from "@tanstack/react-query";
import { type ReactNode, useId } from "react";

import { api, ApiError, type Guest, type GuestConfig, guestPath, invalid, useGuest } from "@/api";
import { t } from "@/i18n";
import { Advanced, Dialog, FormDialog, Loaded } from "@/ui";

import { type Config, difference, read, toConfig } from "./config";
import { checkField, Control, type Field, readField, writeField } from "./fields";
import classes from "./hardware.module.css";

/** The values of an editor's fields by ID. */
export type Values = Record<string, string | undefined>;

export interface EditorProps {
  guest: Guest;
  title: string;
  note?: string;
  /** Shown below the fields. */
  children?: ReactNode;
  submitLabel?: string;
  /** `current` returns the user's input for a field, or else the setting of that name. */
  fields: Field[] | ((current: (id: string) => string, config: Config) => Field[]);
  /** The initial values of a new device, under a key that `finish` replaces with a free slot. */
  seed?: Config;
  /** Completes the new configuration after the fields were written to it. */
  finish?: (draft: Config, values: Values) => void;
  /** Sends a custom request instead of a configuration update. */
  submit?: (apiPath: string, values: Values, config: Config) => Promise<unknown>;
}

/** The server names a key such as net0, and its message usually starts with the property. */
function fieldOf(fields: Field[], edits: Values, param: string, message: string): Field | undefined {
  const ofKey = fields.filter(({ id }) => id.split(":")[0] === param);
  const candidates = ofKey.length > 0 ? ofKey : fields;
  const words = message.split(/[^\w-]+/);
  const named = words.map((word) => candidates.find(({ id }) => id.split(":").at(-1) === word)).find(Boolean);
  return named ?? ofKey.find(({ id }) => edits[id] !== undefined) ?? ofKey[0];
}

function EditorForm(props: EditorProps & { config: Config; reload: () => Promise<unknown> }) {
  const { config, title } = props;
  const apiPath = guestPath(useGuest(props.guest.vmid) ?? props.guest);

  // The form holds only what the user entered, so that the other fields follow a reloaded configuration.
  const form = useForm<Values>({ initialValues: {} });
  const edits = form.values;
  const base = { ...config, ...props.seed };
  const all =
    typeof props.fields === "function" ? props.fields((id) => edits[id] ?? read(base, id), config) : props.fields;
  const fields = all.filter((field) => !field.hidden);
  const valueOf = (field: Field) => edits[field.id] ?? readField(field, base);

  const save = async () => {
    const problems = fields.flatMap((field) => {
      const problem = checkField(field, valueOf(field));
      return problem ? [[field.id, problem] as const] : [];
    });
    if (problems.length > 0) throw invalid(Object.fromEntries(problems));
    const values = Object.fromEntries(fields.map((field) => [field.id, valueOf(field)]));
    if (props.submit) return props.submit(apiPath, values, config);
    const draft = { ...base };
    for (const field of fields) if (valueOf(field) !== readField(field, base)) writeField(field, draft, valueOf(field));
    props.finish?.(draft, values);
    const changes = difference(config, draft);
    if (Object.keys(changes).length > 0) await api.put(`${apiPath}/config`, { ...changes, digest: config.digest });
  };

  const explain = async (error: unknown) => {
    if (!(error instanceof ApiError)) throw error;
    if (error.kind === "conflict") {
      await props.reload();
      throw new Error(
        t(
          "The configuration changed while this dialog was open, so nothing was saved. The form now shows the current values with your input. Check it and try again.",
        ),
      );
    }
    const located = Object.entries(error.fields).map(([param, message]) => {
      const field = fields.find(({ id }) => id === param) ?? fieldOf(fields, edits, param, message);

      return [field?.id ?? param, message] as const;
    });
    throw located.length > 0 ? invalid(Object.fromEntries(located)) : error;
  };

  const grid = (shown: Field[]) => (
    <div className={classes.fields}>
      {shown.map((field) => (
        <div key={field.id} data-half={field.half || undefined}>
          <Control
            field={field}
            label={field.label}
            description={field.description}
            error={form.errors[field.id]}
            value={valueOf(field)}
            onChange={(value) => form.setFieldValue(field.id, value)}
            data-path={field.id}
            data-autofocus={field === fields[0] || undefined}
          />
        </div>
      ))}
    </div>
  );
  const advanced = fields.filter((field) => field.advanced);
  return (
    <FormDialog
      title={title}
      submitLabel={props.submitLabel ?? t("Save")}
      form={form}
      onSubmit={() => save().catch(explain)}
    >
      {props.note && <Text size="sm">{props.note}</Text>}
      {grid(fields.filter((field) => !field.advanced))}
      {advanced.length > 0 && <Advanced>{grid(advanced)}</Advanced>}
      {props.children}
    </FormDialog>
  );
}

/**
 * A dialog that changes some settings of a guest. It reads the configuration when it opens and sends that digest, so it
 * never overwrites a change that the user has not seen.
 */
export function Editor(props: EditorProps) {
  const apiPath = `${guestPath(useGuest(props.guest.vmid) ?? props.guest)}/config`;
  const query = useQuery<Config, ApiError>({
    queryKey: ["editor", useId()],
    queryFn: async () => toConfig(await api.get<GuestConfig>(apiPath)),
    staleTime: Infinity,
    gcTime: 0,
  });
  if (query.data)
    return <EditorForm {...props} config={query.data} reload={() => query.refetch({ throwOnError: true })} />;
  return (
    <Dialog title={props.title}>
      <Loaded query={query}>{() => null}</Loaded>
    </Dialog>
  );
}
