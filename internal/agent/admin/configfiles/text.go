package configfiles

import (
	"path"
	"strings"

	"sauh.dev/sauh/internal/agent/admin/cephadmin"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/core/textfile"
)

// normalize returns the content to store for a file that a user wrote, with its encoding and line ends corrected. Files
// that Sauh does not read are stored as written.
func (c *Service) normalize(file string, data []byte) ([]byte, error) {
	key := model.ConfigPrefix + file
	normalizer := c.normalizer(file)
	if normalizer == nil {
		return data, nil
	}
	cleaned, err := normalizer(data)
	if err != nil {
		return nil, err
	}
	old, _ := c.Cache.Snapshot().Get(key)
	cleaned = textfile.KeepStored(old.Value, data, cleaned)
	if _, _, isGuest := c.guestFile(file); isGuest && kindAt(file) == model.VM {
		return pveconf.CleanSSHKeyLines(old.Value, cleaned)
	}
	return cleaned, nil
}

// normalizer returns the function that normalizes a file of this name, or nil.
func (c *Service) normalizer(file string) func([]byte) ([]byte, error) {
	key := model.ConfigPrefix + file
	_, _, isGuest := c.guestFile(file)
	switch {
	case isGuest, file == "datacenter.cfg", file == "vzdump.conf", isNodeConfig(file):
		return textfile.Settings
	case isCustomCertificate(file):
		return textfile.Clean
	case c.rule(file) == nil:
		return nil
	case key == cephadmin.ConfKey, path.Ext(file) == ".fw", file == "priv/shadow.cfg", file == "priv/token.cfg":
		return textfile.Clean
	case file == "priv/tfa.cfg", path.Ext(file) != ".cfg", strings.HasPrefix(file, "priv/fence/"):
		return textfile.Decode
	}
	return textfile.Sections
}

func isNodeConfig(file string) bool {
	is, _ := path.Match("nodes/*/config", file) // the pattern is valid
	return is
}
