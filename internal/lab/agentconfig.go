package lab

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
)

// SetAgentConfig sets keys of a node's agent.json, the configuration of Sauh's per-node daemon, to strings or booleans,
// and keeps the other keys. If that changed the file, the node's agent must be restarted.
func (r *Lab) SetAgentConfig(node string, values map[string]any) (changed bool, err error) {
	file := filepath.Join(nodesPath(r.dir), node, "etc", "agent.json")
	text, err := os.ReadFile(file)
	if err != nil {
		return false, err
	}
	config := map[string]any{}
	if err := json.Unmarshal(text, &config); err != nil {
		return false, fmt.Errorf("%s: %w", file, err)
	}
	for key, value := range values {
		changed = changed || config[key] != value
		config[key] = value
	}
	if !changed {
		return false, nil
	}
	return true, writeJSON(file, config)
}
