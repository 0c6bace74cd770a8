package pve

import (
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"sauh.dev/sauh/internal/cli/command"
)

// upstreamCommands lists the subcommands of each program and group in Proxmox VE, without aliases. Abbreviations are
// resolved against these, whether or not Sauh has the command.
func upstreamCommands() map[string]string {
	const daemon, edit = "create destroy", "add delete list modify"
	return map[string]string{
		"qm": "cleanup clone cloudinit config create delsnapshot destroy disk enroll-efi-keys guest help import " +
			"importovf list listsnapshot migrate monitor mtunnel nbdstop pending reboot remote-migrate reset resume " +
			"rollback sendkey set showcmd shutdown snapshot start status stop suspend template terminal unlock " +
			"vncproxy wait",
		"qm cloudinit": "dump pending update",
		"qm disk":      "import move rescan resize unlink",
		"qm guest":     "cmd exec exec-status passwd",

		"pct": "clone config console cpusets create delsnapshot destroy df enter exec fsck fstrim help list " +
			"listsnapshot migrate mount move-volume pending pull push reboot remote-migrate rescan resize restore " +
			"resume rollback set shutdown snapshot start status stop suspend template unlock unmount",

		"pvesm": "add alloc apiinfo export extractconfig free help import list path prune-backups remove scan " +
			"set status",
		"pvesm scan": "cifs iscsi lvm lvmthin nfs pbs zfs",

		"pvecm": "add addnode apiver create delnode expected help keygen mtunnel nodes qdevice status updatecerts",

		"ha-manager": "add config crm-command groupadd groupconfig groupremove groupset help remove rules set status",

		"ha-manager rules":                        "add config list remove set",
		"ha-manager crm-command":                  "arm-ha disarm-ha migrate node-maintenance relocate stop",
		"ha-manager crm-command node-maintenance": "disable enable",

		"pvesr": "create-local-job delete disable enable finalize-local-job help list prepare-local-job read run " +
			"schedule-now set-state status update",

		"pveum":            "acl group help passwd pool realm role ticket user",
		"pveum acl":        "delete list modify",
		"pveum group":      edit,
		"pveum pool":       edit,
		"pveum realm":      edit + " sync",
		"pveum role":       edit,
		"pveum user":       edit + " permissions tfa token",
		"pveum user tfa":   "delete list unlock",
		"pveum user token": edit + " permissions",

		"pveceph":      "fs help init install mds mgr mon osd pool purge start status stop",
		"pveceph mgr":  daemon,
		"pveceph mon":  daemon,
		"pveceph osd":  daemon + " details",
		"pveceph pool": daemon + " get ls set",

		"pveam": "available download help list remove update",

		"pvenode":              "acme apt cert config help migrateall startall stopall task wakeonlan",
		"pvenode acme":         "account cert plugin",
		"pvenode acme account": "deactivate info list register update",
		"pvenode acme cert":    "order renew revoke",
		"pvenode acme plugin":  "add config list remove set",
		"pvenode cert":         "delete info set",
		"pvenode config":       "get set",
		"pvenode task":         "list log status",

		"pvesh": "create delete get help ls set usage",
	}
}

// Expand completes the abbreviated subcommands in a command line of one of [Programs]: `qm stat 100` is
// `qm status 100`. An ambiguous prefix is an error. Other command lines are returned unchanged.
func Expand(root *cobra.Command, args []string) ([]string, error) {
	if len(args) == 0 || !slices.Contains(Programs(), args[0]) {
		return args, nil
	}
	args = slices.Clone(args)
	group, upstream := child(root, args[0]), upstreamCommands()
	for i := 1; i < len(args) && group != nil && group.HasSubCommands() && args[i] != ""; i++ {
		if child(group, args[i]) == nil {
			names := strings.Fields(upstream[strings.TrimPrefix(group.CommandPath(), root.Name()+" ")])
			if !slices.Contains(names, args[i]) {
				names = slices.DeleteFunc(names, func(name string) bool { return !strings.HasPrefix(name, args[i]) })
				if len(names) > 1 {
					return nil, command.UsageError(group, "command '%s %s' is ambiguous: it can mean %s",
						group.CommandPath(), args[i], strings.Join(names, ", "))
				}
				if len(names) == 1 {
					args[i] = names[0]
				}
			}
		}
		if args[i] == "help" {
			args = append(args[:i+1], helpTopic(args[i+1:])...)
		} else {
			group = child(group, args[i])
		}
	}
	return args, nil
}

// helpTopic returns the command that the arguments of "help" name. The help is always verbose.
func helpTopic(args []string) []string {
	line, err := optionSet{{name: "verbose", kind: kindSwitch}, {name: "extra-args", kind: kindList}}.parse(args, nil)
	if err != nil {
		return args
	}
	return append(line.words, strings.Fields(strings.Join(line.options["extra-args"], " "))...)
}

// child returns the subcommand with that name or alias, or nil.
func child(group *cobra.Command, name string) *cobra.Command {
	for _, sub := range group.Commands() {
		if sub.Name() == name || sub.HasAlias(name) {
			return sub
		}
	}
	return nil
}
