package configfiles

import (
	"path"
	"strings"

	"sauh.dev/sauh/internal/agent/cephadmin"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/core/textfile"
)

// clean returns what is stored for a file that a user wrote. Files that Sauh does not read are stored as written.
func (c *Service) clean(file string, data []byte) ([]byte, error) {
	key := model.ConfigPrefix + file
	if _, _, isGuest := model.ParseGuestConfigKey(key); isGuest {
		data, err := textfile.Settings(data)
		if err != nil {
			return nil, err
		}
		old, _ := c.Mirror.Snapshot().Get(key)
		return pveconf.CleanSSHKeyLines(old.Value, data)
	}
	switch {
	case file == "datacenter.cfg", isNodeConfig(file):
		return textfile.Settings(data)
	case c.rule(file) == nil:
		return data, nil
	case key == cephadmin.ConfKey, path.Ext(file) == ".fw", file == "priv/shadow.cfg", file == "priv/token.cfg":
		return textfile.Clean(data)
	case file == "priv/tfa.cfg", path.Ext(file) != ".cfg", strings.HasPrefix(file, "priv/fence/"):
		return textfile.Decode(data)
	}
	return textfile.Sections(data)
}

func isNodeConfig(file string) bool {
	is, _ := path.Match("nodes/*/config", file) // the pattern is valid
	return is
}
