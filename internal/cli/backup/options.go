package backup

import (
	"strings"

	"github.com/spf13/cobra"

	"sauh.dev/sauh/internal/cli/command"
	"sauh.dev/sauh/internal/core/vzdump"
)

// optionFlags are the flags that a backup run and a backup job have in common.
type optionFlags struct {
	*command.Settings
	excludePaths *[]string
}

func keepRules() []string {
	return []string{"keep-last", "keep-hourly", "keep-daily", "keep-weekly", "keep-monthly", "keep-yearly"}
}

// addOptionFlags adds the common flags and the command's own settings to cmd.
func addOptionFlags(cmd *cobra.Command, own ...command.Setting) optionFlags {
	text := func(flag, help string) command.Setting { return command.Setting{Flag: flag, Key: flag, Help: help} }
	settings := append(own,
		text("storage", "target storage (default: local)"),
		text("pool", "back up the guests of this pool"),
		command.Setting{Flag: "all", Key: "all", Help: "back up all guests", Bool: true},
		text("exclude", "comma-separated list of guest IDs to leave out of --all or --pool"),
		text("mode", "how to capture a running guest: snapshot, suspend or stop (default: snapshot)"),
		text("compress", "compression of archives: zstd, gzip, lzo or none (default: zstd)"),
		text("bwlimit", "bandwidth limit in KiB/s; 0 means no limit"),
		text("fleecing", "storage for the scratch images of running guests"),
		command.Setting{
			Flag: "notes", Key: "notes-template",
			Help: "notes of each backup; can contain {{guestname}}, {{vmid}}, {{node}} and {{cluster}}",
		},
		command.Setting{Flag: "protected", Key: "protected", Help: "protect the backups from removal", Bool: true},
		text("prune-backups", "retention, such as keep-last=3,keep-weekly=4 (default: the storage's)"),
		text("keep-last", "keep this many of the newest backups of each guest"),
		text("keep-hourly", "keep one backup for each of this many hours"),
		text("keep-daily", "keep one backup for each of this many days"),
		text("keep-weekly", "keep one backup for each of this many weeks"),
		text("keep-monthly", "keep one backup for each of this many months"),
		text("keep-yearly", "keep one backup for each of this many years"),
		text("script", "hook script on the node (root only)"),
	)
	return optionFlags{
		Settings: command.SettingFlags(cmd.Flags(), settings...),
		excludePaths: cmd.Flags().StringArray(vzdump.ExcludePath, nil,
			"pattern of files to leave out of container archives; can be repeated"),
	}
}

// params returns the flags that are set as parameters of the API, in the form that package vzdump reads.
func (f optionFlags) params(cmd *cobra.Command) (map[string]string, error) {
	params := f.Values(cmd.Flags())
	var keep []string
	for _, rule := range keepRules() {
		if n, ok := params[rule]; ok {
			keep = append(keep, rule+"="+n)
			delete(params, rule)
		}
	}
	if len(keep) > 0 {
		if _, both := params["prune-backups"]; both {
			return nil, command.UsageError(cmd, "specify either --prune-backups or the --keep flags")
		}
		params["prune-backups"] = strings.Join(keep, ",")
	}
	if params["compress"] == "none" {
		params["compress"] = "0"
	}
	if storage := params["fleecing"]; storage != "" && !strings.Contains(storage, "=") {
		params["fleecing"] = "enabled=1,storage=" + storage
	}
	if notes, ok := params["notes-template"]; ok {
		params["notes-template"] = vzdump.LiteralNotes(notes)
	}
	if len(*f.excludePaths) > 0 {
		params[vzdump.ExcludePath] = strings.Join(*f.excludePaths, "\n")
	}
	return params, nil
}

// newParams is [optionFlags.params] for a new run or job. It adds the guest IDs, and the defaults in which this command
// line differs from the API.
func (f optionFlags) newParams(cmd *cobra.Command, guests []string) (map[string]string, error) {
	params, err := f.params(cmd)
	if err != nil {
		return nil, err
	}
	if len(guests) > 0 {
		params["vmid"] = strings.Join(guests, ",")
	}
	if params["vmid"]+params["pool"]+params["exclude"] == "" && params["all"] != "1" {
		return nil, command.UsageError(cmd, "select the guests by their IDs, or with --pool or --all")
	}
	if params["compress"] == "" {
		params["compress"] = "zstd"
	}
	if params["storage"] == "" && params["notes-template"]+params["protected"] != "" {
		return nil, command.UsageError(cmd, "--notes and --protected need --storage, such as --storage local")
	}
	return params, nil
}
