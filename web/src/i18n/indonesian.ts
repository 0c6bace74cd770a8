const catalogs = import.meta.glob<Record<string, string>>("../**/id.json", { eager: true, import: "default" });

export default Object.assign({}, ...Object.values(catalogs)) as Record<string, string>;
