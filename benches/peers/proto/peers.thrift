namespace rs peers

// The same echo as the other side of the comparison.
service Echo {
    binary echo(1: binary payload),
    // With the metadata of the usual call.
    binary usual(1: binary payload, 2: string tenant, 3: string request_id),
}
