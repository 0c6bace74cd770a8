package notify

import "time"

// Update is a package of which a newer version is available.
type Update struct{ Package, Installed, Available string }

// UpdatesAvailable returns the notification about a node's updates.
func UpdatesAvailable(node string, updates []Update, now time.Time) Notification {
	var rows []any
	for _, u := range updates {
		rows = append(rows, map[string]any{
			"package-name": u.Package, "installed-version": u.Installed, "available-version": u.Available,
		})
	}
	table := Table([]Column{
		{Label: "Package", ID: "package-name"},
		{Label: "Installed", ID: "installed-version"},
		{Label: "Available", ID: "available-version"},
	}, rows)
	return Notification{
		Time: now.Unix(), Severity: Info, Title: "Updates are available for node " + node,
		Message: textTable(cells(table, nil)),
		Fields:  map[string]string{FieldType: PackageUpdates, FieldHostname: node},
		Data:    map[string]any{"available-updates": table},
	}
}
