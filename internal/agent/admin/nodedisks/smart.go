package nodedisks

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"strconv"
	"strings"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/host/sys"
)

// DiskHealth implements api.NodeDisks. For a partition it reports on the disk.
func (d *Disks) DiskHealth(ctx context.Context, path string) (api.DiskHealth, error) {
	ctx, cancel := context.WithTimeout(ctx, queryTimeout)
	defer cancel()
	_, disk, err := d.find(ctx, "disk", path)
	if err != nil {
		return api.DiskHealth{}, err
	}
	// The exit status is a bit mask of findings, so it is not 0 for a failing disk.
	out, err := sys.OutputAnyStatus(ctx, "smartctl", "--json=o", "--health", "--attributes", disk.Path)
	if err != nil {
		return api.DiskHealth{}, d.explain("smartctl", err)
	}
	return parseSMART(out)
}

// smartReport is the JSON output of smartctl 7.
type smartReport struct {
	Smartctl struct{ Output []string }
	Status   *struct{ Passed bool } `json:"smart_status"`
	ATA      struct {
		Table []struct {
			ID, Value, Worst, Thresh int
			Name                     string
			WhenFailed               string `json:"when_failed"`
			Flags, Raw               struct{ String string }
		}
	} `json:"ata_smart_attributes"`
	NVMe struct {
		Used *int `json:"percentage_used"`
	} `json:"nvme_smart_health_information_log"`
	SCSIUsed *int `json:"scsi_percentage_used_endurance_indicator"`
}

// wearout returns the percentage of the disk's endurance that is left, or nil.
func (r smartReport) wearout() *int {
	if used := cmp.Or(r.NVMe.Used, r.SCSIUsed); used != nil {
		return new(max(100-*used, 0))
	}
	// ATA vendors name the attribute differently. Its normalized value counts down from 100.
	for _, name := range []string{
		"Media_Wearout_Indicator", "SSD_Life_Left", "Wear_Leveling_Count", "Percent_Lifetime_Remain",
		"Remaining_Lifetime_Perc", "Perc_Rated_Life_Remain", "Percent_Life_Remaining", "Lifetime_Left",
		"Lifetime_Remaining", "Percent_Lifetime_Used", "Perc_Rated_Life_Used",
	} {
		for _, a := range r.ATA.Table {
			if strings.Contains(a.Name, name) {
				return &a.Value
			}
		}
	}
	return nil
}

func parseSMART(text []byte) (api.DiskHealth, error) {
	var r smartReport
	if err := json.Unmarshal(text, &r); err != nil {
		return api.DiskHealth{}, fmt.Errorf("read the output of smartctl (version 7 or later is required): %w", err)
	}
	h := api.DiskHealth{Health: "UNKNOWN", Type: "ata", Wearout: r.wearout()}
	if r.Status != nil {
		h.Health = map[bool]string{true: "PASSED", false: "FAILED"}[r.Status.Passed]
	}
	for _, a := range r.ATA.Table {
		h.Attributes = append(h.Attributes, api.SMARTAttribute{
			ID: strconv.Itoa(a.ID), Name: a.Name, Flags: strings.TrimSpace(a.Flags.String), Value: a.Value,
			Normalized: a.Value, Worst: a.Worst, Threshold: a.Thresh, Raw: a.Raw.String,
			Fail: map[string]string{"": "-", "now": "NOW", "past": "Past"}[a.WhenFailed],
		})
	}
	if h.Attributes == nil {
		_, body, _ := strings.Cut(strings.Join(r.Smartctl.Output, "\n"), "\n\n") // after the copyright notice
		h.Type, h.Text = "text", strings.TrimSpace(body)
	}
	return h, nil
}
