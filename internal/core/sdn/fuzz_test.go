package sdn_test

import (
	"testing"

	"sauh.dev/sauh/internal/core/sdn"
)

// Files that can be applied have distinct networks, and can be applied again.
func FuzzFiles(f *testing.F) {
	sample := sampleFiles()
	f.Add(sample[0], sample[1], sample[2])
	f.Fuzz(func(t *testing.T, zones, vnets, subnets string) {
		files := sdn.Files{zones, vnets, subnets}
		applied, problems, err := sdn.Resolve(files, sdn.Applied{}, sampleEnvironment())
		if err != nil || len(problems) > 0 {
			return
		}
		for i := 1; i < len(applied.Networks); i++ {
			if a, b := applied.Networks[i-1].Name, applied.Networks[i].Name; a >= b {
				t.Errorf("the network %q precedes %q", a, b)
			}
		}
		if _, problems, err := sdn.Resolve(files, applied, sampleEnvironment()); err != nil || len(problems) > 0 {
			t.Errorf("applying %q again: %v, %v", files, problems, err)
		}
	})
}
