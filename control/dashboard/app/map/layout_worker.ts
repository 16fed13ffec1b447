// The Web Worker of the layout. Only the map loads it, after the first paint.
/*! Contains elkjs, Copyright (c) Kiel University and others, under the Eclipse Public License 2.0 (https://www.eclipse.org/legal/epl-2.0). Its source: https://github.com/kieler/elkjs */
import "elkjs/lib/elk-worker.min.js";
