//go:build lab && measure

package labtest

import "testing"

func TestMeasureTheWebUIWithManyGuests(t *testing.T) { webLab(t).runSpecs("scale.bench.ts") }
