package lab

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
)

// SetWebURL sets web_url in a node's agent.json and keeps the other keys. If that changed the file, the node's agent
// must be restarted.
func (r *Room) SetWebURL(node, url string) (changed bool, err error) {
	file := filepath.Join(nodesPath(r.dir), node, "etc", "agent.json")
	text, err := os.ReadFile(file)
	if err != nil {
		return false, err
	}
	config := map[string]any{}
	if err := json.Unmarshal(text, &config); err != nil {
		return false, fmt.Errorf("%s: %w", file, err)
	}
	if config["web_url"] == url {
		return false, nil
	}
	config["web_url"] = url
	return true, writeJSON(file, config)
}
