//go:build room && measure

package labtest

import "testing"

func TestMeasureTheWebUIWithManyGuests(t *testing.T) { runSpecs(t, "scale.bench.ts") }
