package tui

import (
	_ "embed" // for the translations
	"encoding/json"
)

//go:embed id.json
var indonesianJSON []byte

// indonesian maps each English text to its translation.
func indonesian() (texts map[string]string) {
	_ = json.Unmarshal(indonesianJSON, &texts) // a test checks the file
	return texts
}
