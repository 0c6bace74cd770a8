import { t } from "@/i18n";
import { type Choice, choices, yesNo } from "@/ui";

import { type Config, isOn, properties, read, write } from "../config";
import type { Field } from "../fields";
import { flag, hookOption, type Option, protectionOption, simple, tagsOption } from "../options";
import { list } from "../summaries";

export function containerOptions(): Option[] {
  const systems = {
    alpine: "Alpine",
    archlinux: "Arch Linux",
    centos: "CentOS, Rocky Linux, AlmaLinux",
    debian: "Debian",
    devuan: "Devuan",
    fedora: "Fedora",
    gentoo: "Gentoo",
    nixos: "NixOS",
    opensuse: "openSUSE",
    ubuntu: "Ubuntu",
    unmanaged: t("Unmanaged"),
  };
  return [
    tagsOption(),
    simple({
      id: "ostype",
      label: t("Operating system"),
      description: t("Sauh sets up the hostname, network and DNS at each start, unless the system is unmanaged."),
      options: choices(systems),
    }),
    {
      key: "unprivileged",
      label: t("Unprivileged"),
      needs: "nobody",
      summary: (config) => yesNo(isOn(config.unprivileged)),
      fields: [],
    },
    simple({
      id: "timezone",
      label: t("Time zone"),
      description: t("A name such as Asia/Jakarta, or host for the node's time zone."),
      placeholder: t("Set in the container"),
    }),
    protectionOption(),
  ];
}

/** Only root may change features, except for nesting in an unprivileged container. */
export function featuresOption(config: Config, root: boolean): Option {
  const unprivileged = isOn(config.unprivileged);
  const flags: Field[] = [
    {
      id: "features:nesting",
      label: "Nesting",
      description: t("Allows nested containers. systemd needs it to sandbox services."),
    },
    { id: "features:keyctl", label: "keyctl", description: t("Docker needs it."), hidden: !root || !unprivileged },
    { id: "features:fuse", label: "FUSE", hidden: !root },
  ];
  return {
    key: "features",
    label: t("Features"),
    needs: unprivileged ? "Allocate" : "root",
    summary: (from) =>
      list(
        ...Object.entries(properties(from, "features")).map(([name, value]) =>
          name === "mount" ? `mount ${value}` : isOn(value) && name,
        ),
      ) || t("None"),
    fields: flags.map((field) => ({ ...field, type: "check" })),
  };
}

/** The API separates the variables with NUL. */
export function environmentOption(): Option {
  const lines = (config: Config) => read(config, "env").replaceAll("\0", "\n");
  const variables = (text: string) => text.split("\n").filter((line) => line.trim() !== "");
  return {
    key: "env",
    label: t("Environment"),
    summary: (config) => lines(config) || t("None"),
    fields: [
      {
        id: "env",
        label: t("Environment variables"),
        description: t("One NAME=VALUE per line."),
        type: "lines",
        read: lines,
        write: (draft, text) => write(draft, "env", variables(text).join("\0")),
        validate: (text) =>
          variables(text).every((line) => /^\w+=/.test(line)) ? undefined : t("Start each line with NAME=."),
      },
    ],
  };
}

export function advancedContainerOptions(config: Config, snippets: Choice[], root: boolean): Option[] {
  const modes = { tty: t("A free TTY"), console: "/dev/console", shell: t("A root shell without a login") };
  // These options decide what runs as root, which in a privileged container is the node's root.
  const needs = isOn(config.unprivileged) ? undefined : "root";
  return [
    featuresOption(config, root),
    simple({ id: "cmode", label: t("Console mode"), options: choices(modes), fallback: "tty" }, needs),
    simple({ id: "tty", label: t("Number of TTYs"), type: "integer", placeholder: "2" }),
    flag("console", "/dev/console", t("Gives the container a console device."), "1"),
    simple(
      {
        id: "entrypoint",
        label: t("Entry point"),
        description: t("The program that the container runs, with its arguments."),
        placeholder: "/sbin/init",
      },
      needs,
    ),
    { ...environmentOption(), needs },
    hookOption(snippets),
  ];
}
