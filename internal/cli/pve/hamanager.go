package pve

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"sauh.dev/sauh/internal/cli/command"
	"sauh.dev/sauh/internal/cli/ha"
	"sauh.dev/sauh/internal/cli/output"
)

// groupsAreRules begins the error for commands that create or change an HA group.
const groupsAreRules = "as in Proxmox VE 9, HA groups have been replaced by rules; "

func haManagerCommand(env *command.Env) *cobra.Command {
	const resource, rule = "/cluster/ha/resources/{sid}", "/cluster/ha/rules/{rule}"
	return pveProgram(env, "ha-manager", "Manage high availability (Proxmox VE-compatible)", "status", []pveCommand{
		{
			name: "status", call: "GET /cluster/ha/status/current", short: "Show quorum, manager, nodes and services",
			example: "--verbose", localOptions: []string{"verbose"}, show: showHAStatus,
		},
		{
			name: "config", call: "GET /cluster/ha/resources", short: "List HA resources and their settings",
			show: showSections("sid", ""),
		},
		{
			name: "add", args: "SID", call: "POST /cluster/ha/resources", short: "Add an HA resource",
			example: "vm:100 --state started --max_restart 2",
		},
		{
			name: "set", args: "SID", call: "PUT " + resource, short: "Update an HA resource",
			example: "vm:100 --state disabled",
		},
		{name: "remove", args: "SID", call: "DELETE " + resource, short: "Remove an HA resource", example: "vm:100"},
		{
			name: "crm-command migrate", aliases: "migrate", args: "SID NODE", do: haManagerMove("migrate"),
			short: "Request live migration of a resource to another node", example: "vm:100 n2",
		},
		{
			name: "crm-command relocate", aliases: "relocate", args: "SID NODE", do: haManagerMove("relocate"),
			short: "Request relocation of a resource (stop, then start on another node)", example: "vm:100 n2",
		},
		{
			name: "crm-command stop", args: "SID TIMEOUT", call: "POST /sauh/ha/resources/{sid}/stop",
			short: "Stop a resource, forcibly after TIMEOUT seconds (0: immediately)", example: "vm:100 60",
		},
		{
			name: "crm-command node-maintenance enable", args: "NODE", do: haManagerMaintenance(true),
			short: "Enable maintenance mode on a node", example: "n2",
		},
		{
			name: "crm-command node-maintenance disable", args: "NODE", do: haManagerMaintenance(false),
			short: "Disable maintenance mode on a node", example: "n2",
		},
		{name: "crm-command arm-ha", call: "POST /cluster/ha/status/arm-ha", short: "Arm HA for the cluster"},
		{
			name: "crm-command disarm-ha", args: "RESOURCE-MODE", call: "POST /cluster/ha/status/disarm-ha",
			short: "Disarm HA for the cluster", example: "freeze",
		},
		{
			name: "rules list", call: "GET /cluster/ha/rules", short: "List HA rule names",
			example: "--resource vm:100", columns: []string{"rule"},
		},
		{
			name: "rules config", call: "GET /cluster/ha/rules", do: showRules,
			short: "List HA rules and their resources", example: "--type node-affinity",
		},
		{
			name: "rules add", args: "TYPE RULE", call: "POST /cluster/ha/rules",
			short:   "Create a node-affinity or resource-affinity rule",
			example: "resource-affinity apart --affinity negative --resources vm:100,vm:101",
		},
		{
			name: "rules set", args: "TYPE RULE", call: "PUT " + rule, short: "Update an HA rule",
			example: "node-affinity near --strict 1",
		},
		{name: "rules remove", args: "RULE", call: "DELETE " + rule, short: "Delete an HA rule", example: "near"},
		{
			name: "groupconfig", call: "GET /cluster/ha/groups", short: "Show legacy HA groups from ha/groups.cfg",
			show: showGroups,
		},
		{
			name: "groupadd", unsupported: groupsAreRules + "create a node-affinity rule with 'sauh ha-manager rules " +
				"add node-affinity RULE --resources vm:100 --nodes n1:2,n2', and use --strict 1 instead of " +
				"--restricted",
		},
		{
			name:        "groupset",
			unsupported: groupsAreRules + "update the rule with 'sauh ha-manager rules set node-affinity RULE'",
		},
		{name: "groupremove", unsupported: groupsAreRules + "delete the rule with 'sauh ha-manager rules remove RULE'"},
	})
}

func showHAStatus(r *pveRun, data json.RawMessage) error {
	rows, err := pveRows(data)
	if err != nil {
		return err
	}
	st, err := r.c.HAStatus(r.ctx)
	if err != nil {
		return err
	}
	ha.PrintAlarms(r.env, r.env.Stdout, st.Alarms)
	for _, row := range rows {
		if row["type"] != "alarm" {
			r.env.Say("%s %s", text(row["type"]), text(row["status"]))
		}
	}
	if pveBool(r.localOptions.Get("verbose")) != "1" {
		return nil
	}
	if data, err = r.call("GET /cluster/ha/status/manager_status"); err != nil {
		return err
	}
	r.env.Say("full cluster state:")
	return showJSON(r, data)
}

// showSections prints a list in the format of its configuration file. id is the key that holds a section's name, and
// prefix is printed before that name.
func showSections(id, prefix string) func(*pveRun, json.RawMessage) error {
	return func(r *pveRun, data json.RawMessage) error {
		rows, err := pveRows(data)
		slices.SortFunc(rows, func(a, b map[string]any) int { return strings.Compare(text(a[id]), text(b[id])) })
		for i, row := range rows {
			if i > 0 {
				r.env.Say("")
			}
			values := map[string]string{}
			for key, v := range row {
				if key != id && key != "type" && key != "digest" {
					values[key] = text(v)
				}
			}
			output.Section(r.env.Stdout, prefix+text(row[id]), values)
		}
		return err
	}
}

func showGroups(r *pveRun, data json.RawMessage) error {
	if string(data) == "[]" {
		return fmt.Errorf("there are no HA groups: %ssee 'sauh ha-manager rules config'", groupsAreRules)
	}
	return showSections("group", "group: ")(r, data)
}

// showRules prints each rule and whether it is in effect.
func showRules(r *pveRun) error {
	format, err := r.format()
	if err != nil {
		return err
	}
	data, err := r.call("GET /cluster/ha/rules")
	if err != nil {
		return err
	}
	rows, err := pveRows(data)
	if err != nil {
		return err
	}
	for _, row := range rows {
		row["enabled"], row["state"] = 1, "in use"
		if pveBool(text(row["disable"])) == "1" {
			row["enabled"] = 0
		}
		if row["errors"] != nil {
			row["state"] = "ignored (conflicts)"
		}
	}
	return format.print(r.env, rows, []string{"enabled", "state", "rule", "type", "resources", "comment"})
}

func haManagerMove(kind string) func(*pveRun) error {
	return func(r *pveRun) error {
		if err := r.checkOptions("sid", "node"); err != nil {
			return err
		}
		return ha.MoveResource(r.ctx, r.c, &command.Printer{Env: r.env, Format: "table"}, r.params.Get("sid"), kind,
			r.params.Get("node"))
	}
}

func haManagerMaintenance(on bool) func(*pveRun) error {
	return func(r *pveRun) error {
		if err := r.checkOptions("node"); err != nil {
			return err
		}
		return ha.SetMaintenance(r.ctx, r.env, r.c, r.params.Get("node"), on)
	}
}
