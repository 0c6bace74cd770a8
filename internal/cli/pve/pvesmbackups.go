package pve

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"strings"

	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/cli/command"
	"sauh.dev/sauh/internal/cli/storage"
	"sauh.dev/sauh/internal/core/model"
)

// readRepositoryFiles replaces the value of each option that names a file with the file's content, as Proxmox VE's
// pvesm does for its key files.
func readRepositoryFiles(r *pveRun) error {
	for _, name := range []string{"secret-key", "ssh-key", "ssh-password", "ca-cert"} {
		if !r.params.Has(name) {
			continue
		}
		text, err := r.env.ReadText(r.params.Get(name))
		if errors.Is(err, fs.ErrNotExist) { // the value may be the secret itself, so the error omits it
			return command.UsageError(r.cmd, "--%s takes the name of a file, or - for standard input", name)
		} else if err != nil {
			return fmt.Errorf("--%s: %w", name, err)
		}
		r.params.Set(name, text)
	}
	return nil
}

func completeRepository(r *pveRun) error {
	if err := readRepositoryFiles(r); err != nil {
		return err
	}
	params := map[string]string{}
	for name := range r.params {
		params[name] = r.params.Get(name)
	}
	err := storage.AskRepositorySecrets(r.env, params)
	for name, value := range params {
		r.params.Set(name, value)
	}
	return err
}

func setStorage(r *pveRun) error {
	if err := readRepositoryFiles(r); err != nil {
		return err
	}
	_, err := r.call("PUT /storage/{storage}")
	return err
}

const keepOptions = "keep-all? keep-last keep-hourly keep-daily keep-weekly keep-monthly keep-yearly"

func pruneStorage(r *pveRun) error {
	keeps := strings.Fields(strings.ReplaceAll(keepOptions, "?", ""))
	if err := r.checkOptions(append([]string{"storage", "dry-run", "type", "vmid"}, keeps...)...); err != nil {
		return err
	}
	var rules []string
	for _, name := range keeps {
		if r.params.Has(name) {
			rules = append(rules, name+"="+r.params.Get(name))
		}
	}
	at := client.BackupPlace{Storage: r.params.Get("storage"), Node: client.LocalNode}
	p := client.Prune{Retention: strings.Join(rules, ","), Type: r.params.Get("type")}
	if r.params.Has("vmid") {
		var err error
		if p.VMID, err = model.ParseVMID(r.params.Get("vmid")); err != nil {
			return err
		}
	}
	if dryRun := pveBool(r.params.Get("dry-run")); r.params.Has("dry-run") && dryRun != "0" {
		return showPrunePlan(r, at, p)
	}
	upid, err := r.c.StartPrune(r.ctx, at, p)
	if err != nil {
		return err
	}
	return r.env.WaitTask(r.ctx, r.c, upid, "pruning "+at.Storage, nil)
}

func showPrunePlan(r *pveRun, at client.BackupPlace, p client.Prune) error {
	marks, err := r.c.PlanPrune(r.ctx, at, p)
	if err != nil {
		return err
	}
	if len(marks) == 0 {
		r.env.Say("No backups found")
		return nil
	}
	width := len("Backup")
	for _, m := range marks {
		width = max(width, len(m.ID))
	}
	r.env.Say("%-*s %15s %10s", width, "Backup", "Backup-ID", "Prune-Mark")
	for _, m := range marks {
		id := m.Type
		if m.VMID != 0 {
			id += "/" + m.VMID.String()
		}
		r.env.Say("%-*s %15s %10s", width, m.ID, id, m.Mark)
	}
	return nil
}

func showBackupConfig(r *pveRun, data json.RawMessage) error {
	var config string
	if err := json.Unmarshal(data, &config); err != nil {
		return err
	}
	for line := range strings.Lines(config) {
		r.env.Say("%s", strings.TrimSuffix(line, "\n"))
	}
	return nil
}
