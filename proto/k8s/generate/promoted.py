"""Derives the `v1` of the next release, which the setting `preview` serves, from the beta versions of this one."""
Row = tuple[str, ...]

VERSIONS = {('certificates.k8s.io', 'v1beta1'), ('resource.k8s.io', 'v1beta2'), ('storagemigration.k8s.io', 'v1beta1')}
# The only difference between the versions.
DROPPED_FIELDS = {'pkixPublicKey', 'proofOfPossession'}


def type_of(table: str, row: Row) -> tuple[str, str, str]:
    """Returns the group, the version and the name of a row's type, if the group is named after its package."""
    if table == 'resources.tsv':
        return row[0], row[1], row[3]
    package, version, name = ['', '', *'.'.join(row[:2 if table == 'proto-fields.tsv' else 1]).split('.')][-3:]
    return f'{package}.k8s.io', version, name


def added(table: str, rows: list[Row]) -> list[Row]:
    """Returns the rows of a table with those of the types that `v1` does not have yet."""
    known = {type_of(table, row) for row in rows}
    more: list[Row] = []
    for row in rows:
        group, version, name = type_of(table, row)
        if (group, version) in VERSIONS and (group, 'v1', name) not in known and not DROPPED_FIELDS & set(row):
            more.append(tuple(cell.replace(version, 'v1') for cell in row))
    if table == 'resources.tsv':
        return rows + more
    # The sort is stable, so the fields of a definition keep their order.
    return sorted(rows + more, key='\t'.join if table == 'proto-fields.tsv' else lambda row: row[0])
