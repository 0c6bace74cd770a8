package pve

import (
	"cmp"
	"encoding/json"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/cli/command"
	"sauh.dev/sauh/internal/cli/output"
	"sauh.dev/sauh/internal/storage"
)

func pveamCommand(env *command.Env) *cobra.Command {
	const example = "debian-13-standard_13.6-1_amd64.tar.zst"
	return pveProgram(env, "pveam", "Manage container templates (Proxmox VE-compatible)", "available", []pveCommand{
		{name: "update", do: updateTemplates, short: "Update this node's list of templates"},
		{
			name: "available", options: "section", do: availableTemplates,
			short: "List the templates that can be downloaded", example: "--section system",
		},
		{
			name: "download", args: "STORAGE TEMPLATE", call: "POST /nodes/{node}/aplinfo", show: showDownload,
			short: "Download a template", example: "nas " + example,
		},
		{name: "list", args: "STORAGE", do: listTemplates, short: "List the templates on a storage", example: "nas"},
		{
			name: "remove", args: "TEMPLATE_PATH", do: removeTemplate,
			short: "Delete a template", example: "nas:vztmpl/" + example,
		},
	})
}

func updateTemplates(r *pveRun) error {
	if err := r.checkOptions(); err != nil {
		return err
	}
	upid, err := r.c.UpdateImageSources(r.ctx, client.LocalNode)
	if err == nil {
		err = r.env.WaitTask(r.ctx, r.c, upid, "update", nil)
	}
	if err == nil {
		r.env.Say("update successful")
	}
	return err
}

func availableTemplates(r *pveRun) error {
	if err := r.checkOptions("section"); err != nil {
		return err
	}
	section := r.params.Get("section")
	r.params.Del("section")
	data, err := r.call("GET /nodes/{node}/aplinfo")
	if err != nil {
		return err
	}
	rows, err := pveRows(data)
	if err != nil {
		return err
	}
	field := func(row map[string]any, name string) string { return output.OneLine(text(row[name])) }
	slices.SortFunc(rows, func(a, b map[string]any) int {
		return cmp.Or(strings.Compare(field(a, "section"), field(b, "section")),
			strings.Compare(field(a, "template"), field(b, "template")))
	})
	sections := []string{"mail", "system", "test", "turnkeylinux"} // scripts may ask for one that is empty here
	for _, t := range rows {
		sections = append(sections, field(t, "section"))
	}
	if section != "" && !slices.Contains(sections, section) {
		return command.UsageError(r.cmd, "there is no section %q; use one of %s", section,
			strings.Join(slices.Compact(slices.Sorted(slices.Values(sections))), ", "))
	}
	for _, t := range rows {
		if section == "" || section == field(t, "section") {
			r.env.Say("%-15s %-60s %s", field(t, "section"), field(t, "template"),
				cmp.Or(field(t, "architecture"), "unknown"))
		}
	}
	if len(rows) == 0 {
		r.env.Warn("NOTE: no template is known; `sauh pveam update` shows the errors of the sources")
	}
	return nil
}

// showDownload prints the task's log, as Proxmox VE does.
func showDownload(r *pveRun, data json.RawMessage) error {
	var upid string
	if err := json.Unmarshal(data, &upid); err != nil {
		return err
	}
	return r.env.PrintTask(r.ctx, r.c, upid, "download", func(line string) (string, bool) { return line, true })
}

func listTemplates(r *pveRun) error {
	if err := r.checkOptions("storage"); err != nil {
		return err
	}
	data, err := r.call("GET /nodes/{node}/storage/{storage}/content?content=" + storage.Template)
	if err != nil {
		return err
	}
	rows, err := pveRows(data)
	r.env.Say("%-60s %-6s", "NAME", "SIZE")
	for _, v := range rows {
		r.env.Say("%-60s %-4.2fMB", text(v["volid"]), float64(intValue(v["size"]))/(1<<20))
	}
	return err
}

func removeTemplate(r *pveRun) error {
	if err := r.checkOptions("template_path"); err != nil {
		return err
	}
	volid := r.params.Get("template_path")
	if !storage.IsTemplate(volid) {
		return command.UsageError(r.cmd, "%q is not a template: expected STORAGE:vztmpl/FILE, as listed by "+
			"'sauh pveam list STORAGE'", volid)
	}
	return r.c.DeleteVolume(r.ctx, client.LocalNode, volid)
}
