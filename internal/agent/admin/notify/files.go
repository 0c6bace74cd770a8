package notify

import (
	"path"
	"strings"
	"time"

	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/core/model"
	core "sauh.dev/sauh/internal/core/notify"
)

// ValidateFile checks new content for the file at key, which is [ConfigKey] or [SecretsKey].
func ValidateFile(snap storecache.Snapshot, key string, next []byte) error {
	public, _ := snap.Get(ConfigKey)
	secrets, _ := snap.Get(SecretsKey)
	files := map[string][]byte{ConfigKey: public.Value, SecretsKey: secrets.Value}
	if err := core.CheckSize(files[key], next); err != nil {
		return err
	}
	before, parseErr := core.Parse(files[ConfigKey], files[SecretsKey])
	if parseErr != nil {
		clear(files) // check only the syntax of this file, so that each can be repaired by itself
	}
	files[key] = next
	after, err := core.Parse(files[ConfigKey], files[SecretsKey])
	if err != nil || parseErr != nil {
		return err
	}
	return core.CheckEdit(before, after)
}

// storedConfig returns the configuration in the store. It is empty if the files cannot be parsed, which
// NotificationStatus reports.
func storedConfig(snap storecache.Snapshot) *core.Config {
	public, _ := snap.Get(ConfigKey)
	secrets, _ := snap.Get(SecretsKey)
	if c, err := core.Parse(public.Value, secrets.Value); err == nil {
		return c
	}
	return new(core.Config)
}

// MissingSecrets returns the warnings for a user who has written file, if it is one of the two notification files.
func MissingSecrets(snap storecache.Snapshot, file string) []string {
	if file != core.ConfigFile && file != core.SecretsFile {
		return nil
	}
	return storedConfig(snap).MissingSecrets()
}

// Ignored returns what has no effect in a stored file with targets or a template, and nothing for other files.
func Ignored(snap storecache.Snapshot, file string, data []byte) (out []string) {
	switch {
	case file == core.ConfigFile:
		for _, e := range storedConfig(snap).Entries() {
			for _, text := range e.Warnings() {
				out = append(out, e.Name+": "+text)
			}
		}
	case strings.HasPrefix(file, path.Dir(path.Dir(core.TemplateDir))+"/") && path.Ext(file) == ".hbs":
		return core.TemplateWarnings(file, data)
	}
	return out
}

// UsesSendmail reports whether a matcher has a sendmail target.
func (s *Service) UsesSendmail() bool {
	c, err := s.NotificationConfig()
	return err == nil && c.UsesSendmail()
}

// applyTemplates applies the cluster's custom templates to a notification.
func (s *Service) applyTemplates(n core.Notification) core.Notification {
	snap := s.Cache.Snapshot()
	return n.Override(s.Cluster, time.Local, func(file string) []byte {
		kv, _ := snap.Get(model.ConfigPrefix + file)
		return kv.Value
	})
}
