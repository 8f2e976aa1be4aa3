// The types that the JSDoc comments of all files share. The server does not serve this file.

/** An object of the API, or a report of the server. */
type Json = Record<string, any>;
/** What an element may contain. A string becomes text. */
type Child = Node | string | number | false | null | undefined | Child[];
type Tone = "good" | "warn" | "bad" | "quiet";
/** The parameters in the fragment of the address. */
type ViewParameters = Record<string, string | undefined>;
/** Fills an element, and keeps it current until the signal ends. */
type View = (body: HTMLElement, parameters: ViewParameters, signal: AbortSignal) => Promise<void>;
/** The class "long" wraps, "number" aligns right, and "buttons" does not sort. The rows are sorted by `value`, or else by the cell. */
type Column = [title: string, cell: (row: any) => Child, classes?: string, value?: (row: any) => Child];
/** `resource` has the form "deployments.apps". */
type ObjectName = { resource: string; namespace?: string; name: string };
type Resource = { resource: string; plural: string; groupVersion: string; kind: string; namespaced: boolean; isEditable: boolean };
/** `code` is the status of the response, if there was one. */
type RequestError = Error & { code?: number };
