package backupjobs

import (
	"errors"
	"io/fs"
	"os"

	"sauh.dev/sauh/internal/core/vzdump"
)

// NodeDefaults reads the node's vzdump.conf. Its messages start with the file's path.
func (s *Service) NodeDefaults() (d vzdump.NodeDefaults) {
	switch data, err := os.ReadFile(s.DefaultsFile); {
	case errors.Is(err, fs.ErrNotExist):
	case err != nil:
		d = vzdump.UnreadableDefaults(err)
	default:
		d = vzdump.ParseNodeDefaults(data)
	}
	for _, messages := range [][]string{d.Warnings, d.Skipped} {
		for i, message := range messages {
			messages[i] = s.DefaultsFile + ": " + message
		}
	}
	return d
}
