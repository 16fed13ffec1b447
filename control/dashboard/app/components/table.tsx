// A table that sorts by a click on a column's name, and paginates long lists.
import type { ComponentChildren } from "preact";
import { useMemo, useState } from "preact/hooks";

const PAGE_SIZE = 100;

export interface Column<Row> {
  title: string;
  cell: (row: Row) => ComponentChildren;
  /** What the column sorts by. */
  order?: (row: Row) => number | string;
  isNumber?: boolean;
  /** Narrow screens leave it out. */
  isMinor?: boolean;
}

interface Sorting {
  by: number;
  isDescending: boolean;
}

interface Properties<Row> {
  label: string;
  columns: Column<Row>[];
  rows: Row[];
  rowKey: (row: Row, at: number) => string;
  sortedBy?: Sorting;
  /** The empty state. */
  empty: ComponentChildren;
}

export function Table<Row>({ label, columns, rows, rowKey, sortedBy, empty }: Properties<Row>) {
  const [sorting, setSorting] = useState(sortedBy);
  const [limit, setLimit] = useState(PAGE_SIZE);
  const sorted = useMemo(() => sort(rows, columns, sorting), [rows, sorting]);
  if (rows.length === 0) return <p class="empty">{empty}</p>;
  return (
    <>
      <div class="table">
        <table aria-label={label}>
          <thead>
            <tr>
              {columns.map((column, at) => (
                <Heading column={column} at={at} sorting={sorting} onSort={setSorting} />
              ))}
            </tr>
          </thead>
          <tbody>
            {sorted.slice(0, limit).map((row, at) => (
              <tr key={rowKey(row, at)}>
                {columns.map((column) => (
                  <td class={classes(column)}>{column.cell(row)}</td>
                ))}
              </tr>
            ))}
          </tbody>
        </table>
      </div>
      {rows.length > limit && (
        <button type="button" class="more" onClick={() => setLimit(limit + PAGE_SIZE * 5)}>
          Show more: {(rows.length - limit).toLocaleString("en")} are hidden
        </button>
      )}
    </>
  );
}

interface HeadingProperties<Row> {
  column: Column<Row>;
  at: number;
  sorting: Sorting | undefined;
  onSort: (sorting: Sorting) => void;
}

function Heading<Row>({ column, at, sorting, onSort }: HeadingProperties<Row>) {
  if (!column.order) return <th class={classes(column)}>{column.title}</th>;
  const isSorted = sorting?.by === at;
  // Numbers descending, names ascending; a second click reverses the order.
  const isDescending = isSorted ? !sorting.isDescending : !!column.isNumber;
  const direction = isSorted ? (sorting.isDescending ? "descending" : "ascending") : undefined;
  return (
    <th class={classes(column)} aria-sort={direction}>
      <button type="button" onClick={() => onSort({ by: at, isDescending })}>
        {column.title}
      </button>
    </th>
  );
}

const classes = <Row,>(column: Column<Row>) =>
  [column.isNumber && "number", column.isMinor && "minor"].filter(Boolean).join(" ") || undefined;

function sort<Row>(rows: Row[], columns: Column<Row>[], sorting?: Sorting): Row[] {
  const order = sorting && columns[sorting.by]?.order;
  if (!order) return rows;
  const sign = sorting.isDescending ? -1 : 1;
  return [...rows].sort((a, b) => sign * compare(order(a), order(b)));
}

function compare(a: number | string, b: number | string): number {
  return typeof a === "string" && typeof b === "string" ? a.localeCompare(b) : Number(a) - Number(b);
}
