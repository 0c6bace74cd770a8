package sim

import (
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/core/model"
)

// scenarioKeys returns the keys that an entry may have: those that are read, and those that the reference's tool adds.
func scenarioKeys() map[string][]string {
	return map[string][]string{
		"": strings.Fields("name group inputs expect outcome log_lines"),
		"inputs": strings.Fields("cmdlist hardware_status service_config rules_config groups datacenter.cfg " +
			"static_service_stats dynamic_service_stats manager_status"),
		"expect": strings.Fields("class max_moves must_be_dead_before_recovery must_not_be_fenced " +
			"reference_artefact_double_run timing_sensitive_commands"),
	}
}

// checkScenario returns a *model.InvalidError for an entry that could pass vacuously: one with an unknown key, which
// may be a typo, one without nodes, and one with neither guests nor nodes that must not be fenced.
func checkScenario(sc *Scenario, text json.RawMessage) error {
	refuse := func(format string, args ...any) error {
		return model.Invalidf("scenario "+sc.Name, format, args...)
	}
	if sc.Name == "" {
		return model.Invalidf("scenario", "a scenario has no name")
	}
	var parts map[string]json.RawMessage
	if err := json.Unmarshal(text, &parts); err != nil {
		return err
	}
	for part, known := range scenarioKeys() {
		keys := parts
		if part != "" {
			keys = map[string]json.RawMessage{}
			if len(parts[part]) > 0 {
				if err := json.Unmarshal(parts[part], &keys); err != nil {
					return err
				}
			}
		}
		for _, k := range slices.Sorted(maps.Keys(keys)) {
			if !slices.Contains(known, k) {
				return refuse("unknown key %q; valid keys: %s",
					strings.TrimPrefix(part+"."+k, "."), strings.Join(known, ", "))
			}
		}
	}
	switch {
	case len(sc.Inputs.Nodes) == 0:
		return refuse("nothing to check; list the nodes in inputs.hardware_status")
	case len(sc.Inputs.Services)+len(sc.Outcome.Final)+len(sc.Expect.NotFenced) == 0:
		return refuse("nothing to check; add guests to inputs.service_config, or nodes to expect.must_not_be_fenced")
	}
	return nil
}

// parseScenarios reads entries and checks each.
func parseScenarios(texts []json.RawMessage) ([]Scenario, error) {
	out := make([]Scenario, len(texts))
	for i, text := range texts {
		if err := json.Unmarshal(text, &out[i]); err != nil {
			return nil, fmt.Errorf("parse scenario %d: %w", i+1, err)
		}
		if err := checkScenario(&out[i], text); err != nil {
			return nil, err
		}
	}
	return out, nil
}
